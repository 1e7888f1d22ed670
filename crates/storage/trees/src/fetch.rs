//! Writes the missing files of a tree, a chunk at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use raftgrid_os::parallel::try_map;

use crate::core::sharing;
use crate::download::span;
use crate::error::{TransferError, TreeError};
use crate::files::Files;
use crate::limits::{PIECE_BYTES_MAX, WINDOW_MAX};
use crate::link::{Buffers, Link};
use crate::piece::Piece;
use crate::shelf::Spot;
use crate::team::{Sources, Team};
use crate::tree::Tree;

pub struct Fetch<'a> {
    /// The part of the tree that this reader wants, without variants.
    pub wanted: &'a Tree,
    /// The paths of its files that aren't right yet. If such a file exists, its right pieces stay.
    pub missing: &'a [&'a str],
    pub files: Arc<dyn Files>,
    /// With it, the reader offers all wanted files, and gets the missing ones from the others.
    pub team: Option<Team<'a>>,
}

/// Fills a buffer with a range of one chunk that has these pieces, and returns where it begins.
pub(crate) type Origin<'a> =
    &'a (dyn Fn(&[Piece], &mut Vec<u8>) -> Result<u64, TransferError> + Sync);

/// A piece that a file lacks.
#[derive(Clone, Copy)]
struct Gap<'a> {
    piece: Piece,
    path: &'a str,
    offset: u64,
}

impl Fetch<'_> {
    /// Returns the bytes that it has written.
    pub(crate) fn run(
        &self,
        link: Link<'_>,
        tree: u64,
        origin: Origin<'_>,
    ) -> Result<u64, TransferError> {
        let gaps = try_map(self.missing, WINDOW_MAX, |path| self.gaps(link, path))?;
        let mut gaps = Vec::from_iter(gaps.into_iter().flatten());
        gaps.sort_by_key(|gap| gap.piece);
        let shares = self.team.map(|team| sharing::plan(team.common, team.members));
        let share_of = |gaps: &[Gap<'_>]| shares.as_ref()?.get(&gaps[0].piece.chunk).copied();
        let mut groups = group(&gaps);
        if let Some(team) = self.team {
            team.shelf.offer(tree, self.files.clone(), self.spots(team, &gaps));
            let turn = |gaps: &[Gap<'_>]| share_of(gaps).map(|it| it.turn(team.rank, team.members));
            // No other member waits for the chunks without a share.
            groups.sort_by_key(|gaps| turn(gaps).unwrap_or((usize::MAX, 0)));
        }
        let sources = self.team.map(|team| (team.rank, Sources::new(link, team.peers, tree)));
        let buffers = Buffers::default();
        try_map(groups, WINDOW_MAX, |gaps| {
            let mut pieces = Vec::from_iter(gaps.iter().map(|gap| gap.piece));
            pieces.dedup();
            buffers.with(|buffer| {
                let from_peer = match sources.as_ref().zip(share_of(gaps)) {
                    Some(((rank, sources), share)) if share.source != *rank => {
                        sources.get(share.source, &pieces, buffer)?
                    }
                    Some(_) | None => None,
                };
                let start = from_peer.map_or_else(|| origin(&pieces, buffer), Ok)?;
                gaps.iter().try_for_each(|gap| self.fill(link, tree, gap, buffer, start))
            })
        })?;
        Ok(gaps.iter().map(|gap| u64::from(gap.piece.bytes)).sum())
    }

    /// Creates a file, or finds what a broken fetch has left in it.
    fn gaps<'p>(&self, link: Link<'_>, path: &'p str) -> Result<Vec<Gap<'p>>, TransferError> {
        let stored = self.wanted.entries.get(path).ok_or_else(|| TreeError::Path(path.into()))?;
        let failed = TransferError::of_file(path);
        let file = self.files.write(path).map_err(&failed)?;
        let length = file.metadata().map_err(&failed)?.len();
        let mut gaps = Vec::new();
        for (offset, piece) in stored.placed_pieces() {
            if offset < length && piece.is_in(&file, offset).map_err(&failed)? {
                link.pace.proceed(piece.bytes.into())?;
            } else {
                gaps.push(Gap { piece: *piece, path, offset });
            }
        }
        // With its final size, a file of several pieces is recognized after a broken fetch.
        let bytes = stored.entry.file_bytes().unwrap_or_default();
        if length > bytes || (length < bytes && stored.pieces.len() > 1) {
            file.set_len(bytes).map_err(failed)?;
        }
        Ok(gaps)
    }

    /// Returns where the pieces are that the others may ask this member for.
    fn spots(&self, team: Team<'_>, gaps: &[Gap<'_>]) -> BTreeMap<[u8; 32], Spot> {
        let shares = sharing::plan(team.common, team.members);
        let is_own =
            |piece: &Piece| shares.get(&piece.chunk).is_some_and(|it| it.source == team.rank);
        let gaps = gaps.iter().filter(|gap| is_own(&gap.piece));
        let gaps = BTreeSet::from_iter(gaps.map(|gap| (gap.path, gap.offset)));
        let mut spots = BTreeMap::<_, Spot>::new();
        for (path, stored) in &self.wanted.entries {
            for (offset, piece) in stored.placed_pieces().filter(|(_, piece)| is_own(piece)) {
                let is_here = !gaps.contains(&(path.as_str(), offset));
                let spot = Spot { path: path.as_str().into(), offset, bytes: piece.bytes, is_here };
                let known = spots.entry(*piece.digest.as_bytes()).or_insert_with(|| spot.clone());
                if is_here {
                    *known = spot;
                }
            }
        }
        spots
    }

    /// `bytes` begin at `start` in the chunk.
    fn fill(
        &self,
        link: Link<'_>,
        tree: u64,
        gap: &Gap<'_>,
        bytes: &[u8],
        start: u64,
    ) -> Result<(), TransferError> {
        let Gap { piece, path, offset } = *gap;
        let bytes = &bytes[(piece.offset - start) as usize..][..piece.bytes as usize];
        let write = || -> io::Result<()> { self.files.write(path)?.write_all_at(bytes, offset) };
        write().map_err(TransferError::of_file(path))?;
        if let Some(team) = self.team {
            team.shelf.add(tree, piece.digest.as_bytes(), path, offset);
        }
        link.pace.proceed(piece.bytes.into())
    }
}

/// Groups sorted gaps so that each group is one range of one chunk, and fits into a buffer.
fn group<'g, 'p>(gaps: &'g [Gap<'p>]) -> Vec<&'g [Gap<'p>]> {
    let mut groups = Vec::new();
    let mut rest = gaps;
    while let Some(first) = rest.first().map(|gap| gap.piece) {
        let is_near = |gap: &&Gap<'_>| {
            let range = span(&[first, gap.piece]);
            gap.piece.chunk == first.chunk && range.end - range.start <= PIECE_BYTES_MAX.into()
        };
        let (near, later) = rest.split_at(rest.iter().take_while(is_near).count().max(1));
        groups.push(near);
        rest = later;
    }
    groups
}

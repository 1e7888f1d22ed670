//! Gets pieces from another member of a gang. After any trouble, the replicas take its place.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use raftgrid_os::clock::boottime_ms;
use raftgrid_proto::v1::{GetPiecesRequest, GetPiecesResponse, Stock};

use crate::download::{has_pieces, span};
use crate::error::TransferError;
use crate::limits::{
    PEER_ANSWER_BYTES, PEER_CHUNK_MS, PEER_POLL_MS, PEER_START_MS, PEER_TRANSFER_MS,
};
use crate::link::{Link, first_bytes};
use crate::piece::Piece;
use crate::shelf::Shelf;
use crate::tree::Tree;

/// Reaches the shelves of the other members.
pub trait Peers: Sync {
    /// Makes one call. A member that has no port yet counts as `STOCK_UNPLANNED`.
    fn get_pieces(
        &self,
        rank: u32,
        request: &GetPiecesRequest,
    ) -> Result<GetPiecesResponse, TransferError>;
}

/// The members of a gang that fetch the same tree.
#[derive(Clone, Copy)]
pub struct Team<'a> {
    pub rank: u32,
    pub members: u32,
    /// The files that all of them want. It must be the same for each.
    pub common: &'a Tree,
    pub peers: &'a dyn Peers,
    pub shelf: &'a Shelf,
}

/// What one fetch has learned about its peers.
pub(crate) struct Sources<'a> {
    link: Link<'a>,
    peers: &'a dyn Peers,
    tree: u64,
    /// They have failed or lied, and aren't asked again.
    failed: Mutex<BTreeSet<u32>>,
    /// They haven't begun in time. They are still asked, but not waited for.
    late: Mutex<BTreeSet<u32>>,
}

impl<'a> Sources<'a> {
    pub(crate) fn new(link: Link<'a>, peers: &'a dyn Peers, tree: u64) -> Self {
        Self { link, peers, tree, failed: Mutex::default(), late: Mutex::default() }
    }

    /// Like `download`. Returns `None` if the peer doesn't give the right bytes.
    pub(crate) fn get(
        &self,
        rank: u32,
        pieces: &[Piece],
        buffer: &mut Vec<u8>,
    ) -> Result<Option<u64>, TransferError> {
        let range = span(pieces);
        let buffer = first_bytes(buffer, (range.end - range.start) as usize);
        let mut rest = pieces;
        let mut offset = 0;
        let deadline_ms = boottime_ms() + PEER_TRANSFER_MS;
        while !rest.is_empty() {
            self.failed.lock().extend((boottime_ms() > deadline_ms).then_some(rank));
            let Some(answer) = self.ask(rank, &self.request(rest, offset))? else {
                return Ok(None);
            };
            let mut data = answer.as_slice();
            while let Some(piece) = rest.first().filter(|_| !data.is_empty()) {
                let (now, later) = data.split_at(data.len().min(piece.bytes as usize - offset));
                let start = (piece.offset - range.start) as usize + offset;
                buffer[start..][..now.len()].copy_from_slice(now);
                data = later;
                offset = (offset + now.len()) % piece.bytes as usize;
                rest = &rest[usize::from(offset == 0)..];
            }
        }
        let is_right = has_pieces(buffer, range.start, pieces);
        self.failed.lock().extend((!is_right).then_some(rank));
        Ok(is_right.then_some(range.start))
    }

    /// Asks for as many pieces as one answer has.
    fn request(&self, pieces: &[Piece], offset: usize) -> GetPiecesRequest {
        let mut bytes = 0;
        let first = pieces.iter().take_while(|piece| {
            let fits = bytes < offset + PEER_ANSWER_BYTES;
            bytes += piece.bytes as usize;
            fits
        });
        GetPiecesRequest {
            tree: self.tree,
            digests: first.map(|piece| piece.digest.as_bytes().to_vec()).collect(),
            offset: offset as u64,
            ..GetPiecesRequest::default()
        }
    }

    /// Waits while the peer may still get the pieces.
    fn ask(&self, rank: u32, request: &GetPiecesRequest) -> Result<Option<Vec<u8>>, TransferError> {
        let begun_ms = boottime_ms();
        while !self.failed.lock().contains(&rank) {
            self.link.pace.proceed(0)?;
            let answer = self.peers.get_pieces(rank, request).map(|it| (it.stock, it.data));
            let waited_ms = boottime_ms() - begun_ms;
            match answer {
                Ok((Stock::STOCK_HERE, data)) if !data.is_empty() => return Ok(Some(data)),
                Ok((Stock::STOCK_NEVER, _)) => break,
                Ok((Stock::STOCK_COMING, _)) if waited_ms < PEER_CHUNK_MS => {}
                Ok((Stock::STOCK_UNPLANNED, _)) => {
                    let mut late = self.late.lock();
                    late.extend((waited_ms >= PEER_START_MS).then_some(rank));
                    if late.contains(&rank) {
                        break;
                    }
                }
                Ok(_) | Err(_) => drop(self.failed.lock().insert(rank)),
            }
            self.link.pause(PEER_POLL_MS)?;
        }
        Ok(None)
    }
}

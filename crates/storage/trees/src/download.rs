//! Gets pieces of one chunk from the replicas.
//!
//! It reads the fragments from their holders, and decodes them here. If that fails or gives wrong
//! bytes, a replica decodes the chunk. That one also repairs what it finds damaged.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};

use raftgrid_fragments::coding::{Coding, CodingError, Decoder, Layout, UNIT_BYTES};
use raftgrid_os::clock::boottime_ms;
use raftgrid_os::parallel::try_map;
use raftgrid_proto::v1::{ChunkLocation, FragmentPlace, FragmentRange};

use crate::core::queue::Direction;
use crate::error::TransferError;
use crate::limits::{BACKOFF, PATIENCE_MS, READS_MAX};
use crate::link::{Link, first_bytes};
use crate::piece::Piece;

/// Fills `buffer` with a range of the chunk that has these pieces, verified. Returns where that
/// range begins.
pub(crate) fn download(
    link: Link<'_>,
    pieces: &[Piece],
    buffer: &mut Vec<u8>,
) -> Result<u64, TransferError> {
    let _permit = link.wait_for_turn(Direction::Down)?;
    let chunk = pieces[0].chunk;
    let mut failed_reads = 0;
    let mut down_since_ms = None;
    for failures in 0.. {
        match link.store.locate_chunk(chunk) {
            Ok(location) => match read(link, &location, pieces, buffer) {
                Err(TransferError::Unavailable(why) | TransferError::Damaged(why)) => {
                    link.store.reach_quorum(chunk)?;
                    failed_reads += 1;
                    if failed_reads == READS_MAX {
                        let why = format!("failed to read chunk {chunk}: {why}");
                        return Err(TransferError::Damaged(why));
                    }
                }
                result => return result,
            },
            Err(error @ TransferError::Unavailable(_)) => {
                link.transfers.with_queue(|queue, _| queue.avoid_none());
                failed_reads = 0;
                if boottime_ms() - *down_since_ms.get_or_insert_with(boottime_ms) >= PATIENCE_MS {
                    return Err(error);
                }
            }
            Err(TransferError::NotFound(why)) => return Err(TransferError::Damaged(why)),
            Err(error) => return Err(error),
        }
        link.pause(BACKOFF.delay_ms(failures))?;
    }
    Err(TransferError::Cancelled)
}

/// Whether `bytes`, which begin at `start` in the chunk, have all pieces.
pub(crate) fn has_pieces(bytes: &[u8], start: u64, pieces: &[Piece]) -> bool {
    let of =
        |piece: &Piece| bytes.get((piece.offset - start) as usize..)?.get(..piece.bytes as usize);
    pieces.iter().all(|piece| of(piece).is_some_and(|bytes| piece.digest.matches(bytes)))
}

/// Returns the range of their chunk that has all pieces.
pub(crate) fn span(pieces: &[Piece]) -> Range<u64> {
    let start = pieces.iter().map(|piece| piece.offset).min().unwrap_or_default();
    start..pieces.iter().map(|piece| piece.range().end).max().unwrap_or_default()
}

fn read(
    link: Link<'_>,
    location: &ChunkLocation,
    pieces: &[Piece],
    buffer: &mut Vec<u8>,
) -> Result<u64, TransferError> {
    let chunk = pieces[0].chunk;
    let range = span(pieces);
    // A second try goes around the holder that has failed.
    for _ in 0..2 {
        let Ok(stripes) = Stripes::plan(link, chunk, location, &range) else { break };
        match stripes.read(buffer) {
            Ok(start) if has_pieces(buffer, start, pieces) => return Ok(start),
            Ok(_) => break,
            Err(_) => link.pace.proceed(0)?,
        }
    }
    let wanted = first_bytes(buffer, (range.end - range.start) as usize);
    let mut target = Target { slots: vec![&mut *wanted] };
    let answer = link.store.get_raw(chunk, range.start, &mut |data| {
        link.pace.proceed(0)?;
        target.write(data);
        Ok(if target.slots.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    });
    match answer {
        Ok(()) if has_pieces(wanted, range.start, pieces) => Ok(range.start),
        Ok(()) => Err(TransferError::Damaged("it has other bytes than its tree names".to_owned())),
        Err(TransferError::NotFound(why) | TransferError::Invalid(why)) => {
            Err(TransferError::Damaged(why))
        }
        Err(error) => Err(error),
    }
}

/// Where the bytes of a stream go, the last slot first.
struct Target<'a> {
    slots: Vec<&'a mut [u8]>,
}

impl Target<'_> {
    fn write(&mut self, mut data: &[u8]) {
        while !data.is_empty()
            && let Some(slot) = self.slots.pop()
        {
            let (now, rest) = slot.split_at_mut(slot.len().min(data.len()));
            now.copy_from_slice(&data[..now.len()]);
            data = &data[now.len()..];
            self.slots.extend((!rest.is_empty()).then_some(rest));
        }
    }
}

/// Some stripes of a chunk, and the holders that send them.
struct Stripes<'a> {
    link: Link<'a>,
    request: FragmentRange,
    layout: Layout,
    stripes: Range<u64>,
    decoder: Decoder,
    /// For each data fragment, its holder or that of a parity fragment in its place.
    places: Vec<&'a FragmentPlace>,
}

impl<'a> Stripes<'a> {
    fn plan(
        link: Link<'a>,
        chunk: u64,
        location: &'a ChunkLocation,
        range: &Range<u64>,
    ) -> Result<Self, CodingError> {
        let coding = Coding::from_code_id(location.code_id, location.fragments as usize)?;
        let layout = Layout::new(coding, location.total_bytes);
        let mut holders = Vec::from_iter(&location.places);
        link.transfers.with_queue(|queue, now_ms| {
            holders.retain(|place| queue.is_reachable(&place.address, now_ms));
            let is_heard = |place: &&FragmentPlace| !queue.silent.contains(&place.address);
            let heard = holders.iter().copied().filter(is_heard).map(|place| place.fragment);
            if BTreeSet::from_iter(heard).len() >= coding.k() {
                holders.retain(is_heard);
            }
        });
        // The readers of plain copies spread over the holders.
        let turn = (chunk % holders.len().max(1) as u64) as usize;
        holders.rotate_left(turn);
        holders.sort_by_key(|place| place.fragment);
        holders.dedup_by_key(|place| place.fragment);
        let present = Vec::from_iter(holders.iter().map(|place| place.fragment as usize));
        let decoder = Decoder::new(layout, &present)?;
        let mut parity = holders.iter().filter(|place| place.fragment as usize >= coding.k());
        let place_of = |number| holders.iter().find(|place| place.fragment as usize == number);
        let places = (0..coding.k()).filter_map(|it| place_of(it).or_else(|| parity.next()));
        let places = places.copied().collect();
        let stripe_bytes = coding.stripe_bytes() as u64;
        let stripes = range.start / stripe_bytes..range.end.div_ceil(stripe_bytes);
        let request = FragmentRange {
            artifact_id: chunk,
            generation: location.generation,
            start: layout.shard_range(stripes.start)?.start,
            end: layout.shard_range(stripes.end - 1)?.end,
            ..FragmentRange::default()
        };
        Ok(Self { link, request, layout, stripes, decoder, places })
    }

    /// Returns where the buffer begins in the chunk. Data shards arrive at their final places.
    fn read(mut self, buffer: &mut Vec<u8>) -> Result<u64, TransferError> {
        let k = self.places.len();
        let buffer = first_bytes(buffer, (self.request.end - self.request.start) as usize * k);
        let mut targets = Vec::from_iter((0..k).map(|_| Target { slots: Vec::new() }));
        for stripe in buffer.chunks_mut(k * UNIT_BYTES).rev() {
            let shards = stripe.chunks_mut(stripe.len() / k);
            targets.iter_mut().zip(shards).for_each(|(target, shard)| target.slots.push(shard));
        }
        try_map(self.places.iter().zip(targets), k, |(place, target)| self.receive(place, target))?;
        if !self.decoder.is_plain() {
            self.decode(buffer).map_err(|error| TransferError::Damaged(error.to_string()))?;
        }
        Ok(self.stripes.start * self.layout.coding().stripe_bytes() as u64)
    }

    fn receive(&self, place: &FragmentPlace, mut target: Target<'_>) -> Result<(), TransferError> {
        let Link { store, pace, transfers, .. } = self.link;
        let request = FragmentRange { fragment: place.fragment, ..self.request.clone() };
        let answer = store.get_fragment(&place.address, &request, &mut |data| {
            target.write(data);
            pace.proceed(0).map(ControlFlow::Continue)
        });
        if let Err(TransferError::Unavailable(_)) = answer {
            transfers.with_queue(|queue, now_ms| queue.avoid(&place.address, now_ms));
        }
        answer
    }

    fn decode(&mut self, buffer: &mut [u8]) -> Result<(), CodingError> {
        let k = self.places.len();
        for (stripe, bytes) in self.stripes.clone().zip(buffer.chunks_mut(k * UNIT_BYTES)) {
            let numbers = self.places.iter().map(|place| place.fragment);
            let mut shards = Vec::from_iter(numbers.zip(bytes.chunks(bytes.len() / k)));
            shards.sort_by_key(|(fragment, _)| *fragment);
            let shards = Vec::from_iter(shards.into_iter().map(|(_, shard)| shard));
            let plain = self.decoder.stripe(stripe, &shards)?.concat();
            bytes[..plain.len()].copy_from_slice(&plain);
        }
        Ok(())
    }
}

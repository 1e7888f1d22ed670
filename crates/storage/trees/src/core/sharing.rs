//! Plans how the members of a gang fetch the same tree, as an all-gather.
//!
//! Each chunk has one member as its source. That member has it already, or fetches it from the
//! replicas, and all others fetch it from there. So the replicas send each chunk at most once, and
//! each member sends about as much as it receives. All members compute the same plan.

use std::collections::BTreeMap;

use crate::tree::Tree;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// The rank of the chunk's source.
    pub source: u32,
    /// How many chunks of that source come before it.
    round: usize,
}

impl Share {
    /// Returns when a member fetches the chunk, the lowest first. It fetches its own share one
    /// round early, and begins each round at the next rank, so that all sources are busy.
    pub fn turn(self, rank: u32, members: u32) -> (usize, u32) {
        let distance = (self.source + members - rank) % members;
        (self.round + usize::from(distance != 0), distance)
    }
}

/// Returns the share of each chunk of `common`. A chunk's writer probably still has it, so it is
/// the source while that is fair.
pub fn plan(common: &Tree, members: u32) -> BTreeMap<u64, Share> {
    let mut chunks = BTreeMap::<u64, (u32, u64)>::new();
    for stored in common.entries.values() {
        for piece in &stored.pieces {
            let (_, bytes) = chunks.entry(piece.chunk).or_insert((stored.writer, 0));
            *bytes = piece.range().end.max(*bytes);
        }
    }
    let total_bytes = chunks.values().map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
    let fair_bytes = total_bytes.div_ceil(members.into());
    let mut loads = vec![Load::default(); members as usize];
    let mut shares = BTreeMap::new();
    let mut others = Vec::new();
    for (chunk, (writer, bytes)) in chunks {
        match loads.get_mut(writer as usize).filter(|load| load.bytes < fair_bytes) {
            Some(load) => drop(shares.insert(chunk, load.take(writer, bytes))),
            None => others.push((chunk, bytes)),
        }
    }
    for (chunk, bytes) in others {
        let idlest = (0..members).zip(&mut loads).min_by_key(|(_, load)| load.bytes);
        shares.extend(idlest.map(|(rank, load)| (chunk, load.take(rank, bytes))));
    }
    shares
}

#[derive(Clone, Copy, Default)]
struct Load {
    bytes: u64,
    chunks: usize,
}

impl Load {
    fn take(&mut self, source: u32, bytes: u64) -> Share {
        self.bytes = self.bytes.saturating_add(bytes);
        self.chunks += 1;
        Share { source, round: self.chunks - 1 }
    }
}

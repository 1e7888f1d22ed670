//! The pieces that one member offers to the others. It serves them from its own files, so a reader
//! must verify them.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use parking_lot::Mutex;
use raftgrid_proto::v1::{GetPiecesRequest, GetPiecesResponse, Stock};

use crate::files::Files;
use crate::limits::PEER_ANSWER_BYTES;

/// Where a piece is, or will be.
#[derive(Clone)]
pub(crate) struct Spot {
    pub(crate) path: Arc<str>,
    pub(crate) offset: u64,
    pub(crate) bytes: u32,
    pub(crate) is_here: bool,
}

struct Offer {
    /// `None` after it was withdrawn.
    files: Option<Arc<dyn Files>>,
    spots: BTreeMap<[u8; 32], Spot>,
}

#[derive(Default)]
pub struct Shelf {
    /// By the id of the tree.
    offers: Mutex<BTreeMap<u64, Offer>>,
}

impl Shelf {
    pub(crate) fn offer(&self, tree: u64, files: Arc<dyn Files>, spots: BTreeMap<[u8; 32], Spot>) {
        self.offers.lock().insert(tree, Offer { files: Some(files), spots });
    }

    /// Notes that a piece has arrived at this place.
    pub(crate) fn add(&self, tree: u64, digest: &[u8; 32], path: &str, offset: u64) {
        let mut offers = self.offers.lock();
        if let Some(spot) = offers.get_mut(&tree).and_then(|offer| offer.spots.get_mut(digest)) {
            *spot = Spot { path: path.into(), offset, bytes: spot.bytes, is_here: true };
        }
    }

    /// Tells the others not to wait for this tree, and serves no more of it.
    pub fn withdraw(&self, tree: u64) {
        self.offers.lock().insert(tree, Offer { files: None, spots: BTreeMap::new() });
    }

    /// Blocks on the disk, but doesn't wait for a piece.
    pub fn serve(&self, request: &GetPiecesRequest) -> GetPiecesResponse {
        let answer = self.find(request).and_then(|(files, spots)| {
            read(&*files, &spots, request.offset).map_err(|_| Stock::STOCK_NEVER)
        });
        match answer {
            Ok(data) => GetPiecesResponse { data, ..GetPiecesResponse::default() },
            Err(stock) => GetPiecesResponse { stock, ..GetPiecesResponse::default() },
        }
    }

    fn find(&self, request: &GetPiecesRequest) -> Result<(Arc<dyn Files>, Vec<Spot>), Stock> {
        let offers = self.offers.lock();
        let offer = offers.get(&request.tree).ok_or(Stock::STOCK_UNPLANNED)?;
        let spot = |digest: &Vec<u8>| match offer.spots.get(digest.as_slice()) {
            Some(spot) if spot.is_here => Ok(spot.clone()),
            Some(_) => Err(Stock::STOCK_COMING),
            None => Err(Stock::STOCK_NEVER),
        };
        let spots = request.digests.iter().map(spot).collect::<Result<_, _>>()?;
        Ok((offer.files.clone().ok_or(Stock::STOCK_NEVER)?, spots))
    }
}

fn read(files: &dyn Files, spots: &[Spot], mut skipped: u64) -> io::Result<Vec<u8>> {
    let total_bytes: u64 = spots.iter().map(|spot| u64::from(spot.bytes)).sum();
    let mut data =
        vec![0; total_bytes.saturating_sub(skipped).min(PEER_ANSWER_BYTES as u64) as usize];
    let mut rest = data.as_mut_slice();
    for spot in spots {
        let left = u64::from(spot.bytes).checked_sub(skipped).ok_or(io::ErrorKind::InvalidInput)?;
        let (now, later) = rest.split_at_mut(rest.len().min(left as usize));
        if now.is_empty() {
            break;
        }
        files.read(&spot.path)?.read_exact_at(now, spot.offset + skipped)?;
        rest = later;
        skipped = 0;
    }
    Ok(data)
}

//! Carries out the steps of `core::upload`.

use std::io::{self, Cursor, Read, Seek, SeekFrom};

use raftgrid_fragments::coding::{Coding, Layout};
use raftgrid_os::parallel::try_map;
use raftgrid_proto::v1::{BeginChunkRequest, BeginChunkResponse, FragmentPlace};

use crate::core::upload::{ChunkUpload, Step};
use crate::error::TransferError;
use crate::fragment::Fragment;
use crate::link::Link;

/// Makes a chunk durable, unless the cluster has it. Returns its id.
pub(crate) fn store_chunk(
    link: Link<'_>,
    request: &BeginChunkRequest,
    bytes: &[u8],
) -> Result<u64, TransferError> {
    let Link { transfers, store, pace, .. } = link;
    let mut upload = ChunkUpload::default();
    let mut step = ChunkUpload::FIRST;
    loop {
        step = match step {
            Step::Begin { pause_ms } => {
                link.pause(pause_ms)?;
                let answer = store.begin_chunk(request);
                transfers.with_queue(|queue, now_ms| upload.begun(queue, now_ms, answer))
            }
            Step::Send { chunk, resumes } => {
                let answers = send_fragments(link, &chunk, bytes, resumes)?;
                transfers.with_queue(|queue, now_ms| upload.sent(queue, now_ms, &chunk, answers))
            }
            Step::Relay => {
                let mut body = Paced { body: Cursor::new(bytes), link };
                let answer = store.relay_chunk(request, &mut body);
                transfers.with_queue(|_, now_ms| upload.relayed(now_ms, answer))
            }
            // The pace knows better why it has cancelled.
            Step::Done(Err(TransferError::Cancelled)) => {
                return pace.proceed(0).and(Err(TransferError::Cancelled));
            }
            Step::Done(result) => return result,
        }
    }
}

fn send_fragments(
    link: Link<'_>,
    chunk: &BeginChunkResponse,
    bytes: &[u8],
    resumes: bool,
) -> Result<Vec<Result<bool, TransferError>>, TransferError> {
    let coding = Coding::from_code_id(chunk.code_id, chunk.fragments as usize)
        .map_err(|error| TransferError::Invalid(error.to_string()))?;
    let layout = Layout::new(coding, bytes.len() as u64);
    try_map(chunk.missing.as_slice(), chunk.missing.len(), |place: &FragmentPlace| {
        let body = Fragment::new(bytes, layout, place.fragment as usize);
        let mut body = Paced { body, link };
        Ok(link.store.put_fragment(&place.address, chunk.artifact_id, &mut body, resumes))
    })
}

/// Asks the pace before each message.
struct Paced<'a, T> {
    body: T,
    link: Link<'a>,
}

impl<T: Read + Seek> Read for Paced<'_, T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.link.yield_to_syncs();
        self.link.pace.proceed(0).map_err(io::Error::other)?;
        let mut filled = 0;
        while filled < buffer.len() {
            match self.body.read(&mut buffer[filled..])? {
                0 => break,
                count => filled += count,
            }
        }
        Ok(filled)
    }
}

impl<T: Seek> Seek for Paced<'_, T> {
    fn seek(&mut self, from: SeekFrom) -> io::Result<u64> {
        self.body.seek(from)
    }
}

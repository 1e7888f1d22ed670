//! The slice ports of the simulated trainers. Each serves its calls with the worker's real code.
//!
//! Calls of replicas go through the simulated network. Calls between workers take no time, and fail
//! only if the port is gone or has a fault.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use raftgrid_aggregation::slices::{SliceCall, SliceCallback, SliceClient, SliceError};
use raftgrid_aggregation::{Source, SourceError};
use raftgrid_proto::v1::{SlicePort, SliceResponse};
use raftgrid_worker::holder::Holder;

use crate::rng::mix;

/// What is wrong with a port, for as long as it exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortFault {
    None,
    BehindNat,
    /// Only replicas reach it.
    HiddenFromWorkers,
    /// It changes a byte of each slice that is fetched.
    WrongSlices,
    /// Its trainer dies when the fourth slice of a gradient is fetched.
    DiesDuringSum,
    /// It sends its manifests. It never answers another call of a replica.
    Silent,
    /// Half of its answers are malformed, each in another way.
    AnyAnswer,
    /// It changes a byte of each sum.
    WrongSums,
}

type Port = (Weak<Holder>, PortFault);

/// The ports by their address, which is a number.
#[derive(Clone, Default)]
pub struct SlicePorts {
    ports: Arc<Mutex<BTreeMap<String, Port>>>,
    /// Counts the answers of ports with `AnyAnswer`.
    answers: Arc<AtomicU64>,
}

/// A gradient in memory.
pub struct Bytes(pub Vec<u8>);

impl Source for Bytes {
    fn total_bytes(&self) -> u64 {
        self.0.len() as u64
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
        self.0.as_slice().read_at(offset, buffer)
    }
}

impl SlicePorts {
    /// The port closes when the holder is dropped.
    pub fn open(&self, shards: u32, fault: PortFault) -> (Arc<Holder>, SlicePort) {
        let mut ports = self.ports.lock();
        let address = ports.len().to_string();
        let holder = Arc::new(Holder::new(address.clone(), shards));
        ports.insert(address.clone(), (Arc::downgrade(&holder), fault));
        (holder, SlicePort { token: address.clone(), address, ..SlicePort::default() })
    }

    pub fn has_died(&self, port: &SlicePort) -> bool {
        self.ports.lock().get(&port.address).is_some_and(|(holder, _)| holder.strong_count() == 0)
    }

    /// Whether the port accepts this call, and never answers it.
    pub fn ignores(&self, port: &SlicePort, call: &SliceCall) -> bool {
        let wants_manifest = matches!(call, SliceCall::Get(request) if request.manifest);
        let fault = self.ports.lock().get(&port.address).map(|(_, fault)| *fault);
        fault == Some(PortFault::Silent) && !wants_manifest
    }

    pub fn answer(
        &self,
        port: &SlicePort,
        call: SliceCall,
        from_replica: bool,
    ) -> Result<SliceResponse, SliceError> {
        if let (SliceCall::Get(request), Some((holder, PortFault::DiesDuringSum))) =
            (&call, self.ports.lock().get_mut(&port.address))
            && request.index > 2
        {
            *holder = Weak::new();
        }
        let is_open = |fault| {
            fault != PortFault::BehindNat && (from_replica || fault != PortFault::HiddenFromWorkers)
        };
        let found = self
            .ports
            .lock()
            .get(&port.address)
            .and_then(|(holder, fault)| Some((holder.upgrade()?, *fault)));
        let found = found.filter(|(_, fault)| is_open(*fault));
        let (holder, fault) =
            found.ok_or_else(|| SliceError::Unavailable("connection refused".to_owned()))?;
        let is_wrong = fault
            == if matches!(call, SliceCall::Get(_)) {
                PortFault::WrongSlices
            } else {
                PortFault::WrongSums
            };
        let (sender, answer) = std::sync::mpsc::channel();
        holder.serve(
            call,
            self,
            Box::new(move |response| {
                let _ = sender.send(response);
            }),
        );
        let mut response = answer.try_recv().expect("calls between workers take no time")?;
        let mut values = response
            .slice
            .as_mut()
            .into_iter()
            .flat_map(|it| it.pieces.iter_mut())
            .flat_map(|it| &mut it.values);
        if let Some(byte) = values.next().filter(|_| is_wrong) {
            // Two ports never make the same mistake.
            *byte ^= 1 + (port.address.parse::<u64>().unwrap_or(0) % 255) as u8;
        }
        if fault == PortFault::AnyAnswer {
            malform(&mut response, mix(self.answers.fetch_add(1, Ordering::Relaxed)));
        }
        Ok(response)
    }
}

/// Makes an answer invalid for half of the values of `random`.
fn malform(response: &mut SliceResponse, random: u64) {
    if let Some(manifest) = response.manifest.as_mut() {
        match random % 16 {
            0..=2 => manifest.total_bytes = u64::MAX,
            3 => manifest.norm = f64::NAN,
            4 => manifest.hashes.clear(),
            5 => manifest.tensors.push(Default::default()),
            6 | 7 => response.clear_manifest(),
            _ => {}
        }
    }
    if let Some(slice) = response.slice.as_mut() {
        match random % 10 {
            0 => slice.pieces.push(Default::default()),
            1 => slice.pieces.iter_mut().for_each(|piece| piece.values.push(0)),
            2 => slice.pieces.iter_mut().for_each(|piece| piece.values.clear()),
            3 => slice.pieces.iter_mut().for_each(|piece| piece.scales.push(0)),
            4 => response.clear_slice(),
            _ => {}
        }
    }
}

impl SliceClient for SlicePorts {
    fn call(&self, port: &SlicePort, call: SliceCall, done: SliceCallback) {
        done(self.answer(port, call, false));
    }
}

//! The slice ports of the simulated trainers. Each serves its calls with the worker's real code.
//!
//! Calls of replicas go through the simulated network. Calls between workers take no time, and fail
//! only if the port is gone or has a fault.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use raftgrid_aggregation::slices::{SliceCall, SliceCallback, SliceClient, SliceError};
use raftgrid_aggregation::{Source, SourceError};
use raftgrid_proto::v1::{SlicePort, SliceResponse, TrainSpec};
use raftgrid_worker::holder::Holder;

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
    /// It changes a byte of each sum.
    WrongSums,
}

type Port = (Weak<Holder>, PortFault);

/// The ports by their address, which is a number.
#[derive(Clone, Default)]
pub struct SlicePorts(Arc<Mutex<BTreeMap<String, Port>>>);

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
        let mut ports = self.0.lock();
        let address = ports.len().to_string();
        let holder = Arc::new(Holder::new(
            address.clone(),
            Default::default(),
            &TrainSpec { shards, ..TrainSpec::new() },
        ));
        ports.insert(address.clone(), (Arc::downgrade(&holder), fault));
        (holder, SlicePort { token: address.clone(), address, ..SlicePort::default() })
    }

    pub fn has_died(&self, port: &SlicePort) -> bool {
        self.0.lock().get(&port.address).is_some_and(|(holder, _)| holder.strong_count() == 0)
    }

    pub fn answer(
        &self,
        port: &SlicePort,
        call: SliceCall,
        from_replica: bool,
    ) -> Result<SliceResponse, SliceError> {
        if let (SliceCall::Get(request), Some((holder, PortFault::DiesDuringSum))) =
            (&call, self.0.lock().get_mut(&port.address))
            && request.index > 2
        {
            *holder = Weak::new();
        }
        let is_open = |fault| {
            fault != PortFault::BehindNat && (from_replica || fault != PortFault::HiddenFromWorkers)
        };
        let found = self
            .0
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
        Ok(response)
    }
}

impl SliceClient for SlicePorts {
    fn call(&self, port: &SlicePort, call: SliceCall, done: SliceCallback) {
        done(self.answer(port, call, false));
    }
}

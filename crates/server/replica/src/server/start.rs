//! Runs the parts of a replica on threads.

use std::sync::Arc;

use raftgrid_fragments::medium::SystemMedium;
use raftgrid_os::clock::Clock;
use raftgrid_raft_driver::{Runner, Transport};
use raftgrid_store::{Booted, Disk};
use slog::Logger;

use crate::artifacts::{gc, scrubber};
use crate::leader::control_loop;
use crate::log::disk_monitor;
use crate::pool::Executor;
use crate::ports::{Peers, SliceClient};
use crate::server::assembly::{Assembly, Environment, assemble};
use crate::server::replica::{Replica, ReplicaConfig, Running, StartError};

impl Replica {
    /// Starts a replica on its threads.
    pub fn start<D: Disk>(
        config: ReplicaConfig,
        booted: Booted<D>,
        transport: impl Transport,
        (peers, workers): (Arc<dyn Peers>, Arc<dyn SliceClient>),
        clock: Arc<dyn Clock>,
        logger: &Logger,
    ) -> Result<Arc<Self>, StartError> {
        let mut executor = Executor::Threads;
        let environment = Environment {
            peers,
            workers,
            clock,
            medium: Arc::new(SystemMedium),
            logger: logger.clone(),
        };
        let Assembly { replica, runner, leader, gc, scrubber, disk_monitor } = assemble(
            config,
            booted,
            environment,
            &mut executor,
            |config, log, machine, observer| {
                Runner::start(config, log, machine, transport, observer, logger.clone())
            },
        )?;
        let timer_thread = replica.timer.start();
        let leader_thread = control_loop::start(leader);
        let (gc, gc_thread) = gc::start(gc);
        let (scrubber, scrubber_thread) = scrubber::start(scrubber);
        let (disk_monitor, disk_thread) = disk_monitor::start(disk_monitor);
        let threads = vec![timer_thread, leader_thread, gc_thread, scrubber_thread, disk_thread];
        let running = Running { runner, gc, scrubber, disk_monitor, threads };
        *replica.running.lock() = Some(running);
        Ok(replica)
    }
}

//! Single calls to one server of either side.

use std::sync::Arc;
use std::time::Duration;

use raftgrid_rpc::answer::ask_now;
use raftgrid_rpc::grpcio::{CallOption, Client, Environment};
use raftgrid_rpc::methods::Rpc;
use raftgrid_terminal::failure::{Failure, Result};

/// A connection to one server.
pub(crate) struct Probe(Client);

impl Probe {
    pub(crate) fn new(env: &Arc<Environment>, address: &str) -> Self {
        Self(Client::new(raftgrid_rpc::channel(env, address)))
    }

    pub(crate) fn call<Req, Resp: Send>(
        &self,
        rpc: &Rpc<Req, Resp>,
        request: &Req,
        timeout: Duration,
    ) -> Result<Resp> {
        let answer = ask_now(&self.0, &rpc.method, request, CallOption::default().timeout(timeout));
        answer.map_err(|error| {
            Failure::new(format!("{} failed: {error}", rpc.method.name), "the logs of the servers")
        })
    }
}

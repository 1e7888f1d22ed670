//! The endpoint of a lighthouse: serves torchft's protocol on the machine of a trainer.
//!
//! torchft doesn't retry, so the endpoint must hide elections. It holds each call for a quorum and
//! repeats it at the next leader. It answers heartbeats itself, and a thread passes them on.

mod command;
mod heartbeats;
mod relay;
mod service;

use std::sync::Arc;

use raftgrid_client::{Client, ClientConfig, ClientError};
use raftgrid_proto::v1::{PollQuorumRequest, QuorumSettings};
use raftgrid_rpc::grpcio::Server;
use raftgrid_rpc::serve::{ListenError, listen};
use raftgrid_torchft_quorum::InvalidRequest;
use slog::{Logger, info};

pub use command::run_command;
use relay::Relay;

/// The protocol has no version, so the endpoint can't refuse others.
pub const TESTED_TORCHFT: &str = "0.2.0";

pub struct EndpointConfig {
    /// Endpoints with the same name form quorums together.
    pub name: String,
    /// host:port; port 0 selects a free one.
    pub listen: String,
    pub settings: QuorumSettings,
    pub client: ClientConfig,
}

impl EndpointConfig {
    /// Fails if the leader would refuse the name or the settings.
    pub fn check(&self) -> Result<(), InvalidRequest> {
        raftgrid_torchft_quorum::check_poll(&self.empty_poll())
    }

    fn empty_poll(&self) -> PollQuorumRequest {
        let settings = Some(self.settings.clone()).into();
        PollQuorumRequest {
            lighthouse: self.name.clone(),
            settings,
            ..PollQuorumRequest::default()
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error("failed to start a thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// Its thread for heartbeats runs until the process ends.
pub struct Endpoint {
    /// The value for `TORCHFT_LIGHTHOUSE`.
    pub url: String,
    _server: Server,
}

impl Endpoint {
    /// Opens the port. Doesn't wait for the cluster.
    pub fn start(config: EndpointConfig, logger: &Logger) -> Result<Self, StartError> {
        // One thread serves torchft and calls the leader, so a call never changes threads.
        let env = raftgrid_rpc::environment_of("lighthouse", 1);
        let template = config.empty_poll();
        let client = Client::with_environment(config.client, env.clone())?;
        let relay = Arc::new(Relay::new(client, template, logger.clone()));
        let (server, port) = listen(&env, &config.listen, vec![service::build(&relay)])?;
        std::thread::Builder::new()
            .name("heartbeats".to_owned())
            .spawn(move || relay.send_heartbeats())?;
        let host = config.listen.rsplit_once(':').map_or("localhost", |(host, _)| host);
        let url = format!("http://{host}:{port}");
        info!(
            logger,
            "serving a lighthouse";
            "name" => &config.name,
            "url" => &url,
            "tested_torchft" => TESTED_TORCHFT
        );
        Ok(Self { url, _server: server })
    }
}

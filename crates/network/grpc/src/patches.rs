//! Finds out whether the gRPC of this program has the patches of `native/`.
//!
//! Cargo ignores the configuration of a dependency, so an embedder's build may lack them. A build
//! script can't tell: grpcio-sys may have been compiled earlier, with other settings.

use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;

use grpcio::{
    CallOption, Client, Environment, Method, MethodType, RpcStatus, RpcStatusCode, ServerBuilder,
    ServerCredentials, ServiceBuilder,
};
use protobuf::well_known_types::Empty;

use crate::answer::ask_now;
use crate::channel::{environment_of, options};
use crate::method;

/// The patched gRPC names it in the header `user-agent` (native/patches/version.patch).
const VERSION_SUFFIX: &str = "+raftgrid.1 ";
const PROBE: Method<Empty, Empty> = method::at(MethodType::Unary, "/raftgrid.Patches/Probe");
const PROBE_TIMEOUT: Duration = Duration::from_secs(60);

const MISSING: &str = "this program's gRPC lacks raftgrid's security patches, so it listens only \
    on loopback; copy the folder `native` of the crate raftgrid-grpc to .cargo/raftgrid, add the \
    two variables of its README.md to .cargo/config.toml, and run `cargo clean`";

/// Returns why this program must not face a network, if it must not.
pub(crate) fn fault() -> Option<String> {
    static USER_AGENT: OnceLock<String> = OnceLock::new();
    if USER_AGENT.get().is_none() {
        // grpcio's blocking calls panic inside an executor of `futures`.
        match std::thread::spawn(own_user_agent).join().expect("the probe doesn't panic") {
            Ok(found) => USER_AGENT.get_or_init(|| found),
            Err(error) => return Some(format!("failed to check gRPC's patches: {error}")),
        };
    }
    USER_AGENT.get().filter(|it| !it.contains(VERSION_SUFFIX)).map(|_| MISSING.to_owned())
}

/// Calls a server of its own on loopback. grpcio has no other way to gRPC's version.
fn own_user_agent() -> grpcio::Result<String> {
    let env: Arc<Environment> = environment_of("grpc-probe", 1);
    let (sender, user_agents) = mpsc::channel();
    let service = ServiceBuilder::new().add_unary_handler(&PROBE, move |context, _, sink| {
        let mut headers = context.request_headers().iter();
        let found = headers.find(|(name, _)| *name == "user-agent");
        let _ = sender.send(found.map(|(_, value)| String::from_utf8_lossy(value).into_owned()));
        drop(sink.fail(RpcStatus::new(RpcStatusCode::UNIMPLEMENTED)));
    });
    let mut server = ServerBuilder::new(env.clone()).register_service(service.build()).build()?;
    let port = server.add_listening_port("127.0.0.1:0", ServerCredentials::insecure())?;
    server.start();
    let channel = options(&env).enable_http_proxy(false).connect(&format!("127.0.0.1:{port}"));
    let option = CallOption::default().timeout(PROBE_TIMEOUT);
    let ended = ask_now(&Client::new(channel), &PROBE, &Empty::new(), option);
    user_agents.try_recv().map(Option::unwrap_or_default).or_else(|_| ended.map(|_| String::new()))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_build_of_this_workspace_has_the_patches() {
        assert_eq!(super::fault(), None, "{:?}", super::own_user_agent());
    }
}

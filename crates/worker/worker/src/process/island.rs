//! Starts a trainer that has several processes on this machine (decision 0070).

use super::environment::Variables;

/// Returns the command that runs `python`, an interpreter with its arguments, as this many ranks.
/// torchrun ends all of them when one fails. They meet at a free port on the loopback interface.
pub(super) fn prepare(
    mut python: Vec<String>,
    variables: &mut Variables,
    processes: u32,
) -> Vec<String> {
    if processes > 1 {
        for name in ["GLOO_SOCKET_IFNAME", "NCCL_SOCKET_IFNAME"] {
            variables.entry(name.to_owned()).or_insert_with(|| "lo".to_owned());
        }
        let ranks = format!("--nproc-per-node={processes}");
        let torchrun =
            ["-m", "torch.distributed.run", "--nnodes=1", &ranks, "--local-addr=127.0.0.1"];
        let meeting = ["--rdzv-backend=c10d", "--rdzv-endpoint=127.0.0.1:0"];
        python.splice(1..1, torchrun.into_iter().chain(meeting).map(str::to_owned));
    }
    python
}

//! The worker inside `controld --with-worker`. It works like `workerd`, but calls this replica
//! first. If it needs a token, it joins with the access file of this replica's admin.

use std::path::Path;

use raftgrid_config::{SettingsError, origin};
use raftgrid_proto::v1::AccessRole;
use raftgrid_worker::WorkerConfig;
use raftgrid_worker_rpc::{AccessOptions, WORKER_IDENTITY_FILE};

use crate::access::ADMIN_FILE;
use crate::addresses::local_address;
use crate::settings::Settings;
use crate::startup::StartupConfig;
use crate::values::AnonymousRule;

type WorkerSettings = raftgrid_config::Settings<raftgrid_worker::settings::WorkerSettings>;

/// Keys that only `workerd` uses. Here, the replica owns the process and knows the cluster.
const KEYS_OF_WORKERD: &[&str] = &[
    "endpoints",
    "join",
    "cluster_name",
    "gossip_seeds",
    "gossip_addr",
    "gossip_key_file",
    "drain_wait",
    "exit_when_idle",
    "http_addr",
    "log",
    "log_level",
    "log_format",
    "log_max_size",
    "log_keep",
];

/// The configuration of the worker in a replica's process.
#[derive(Debug)]
pub struct EmbeddedWorker {
    pub config: WorkerConfig,
    pub access: AccessOptions,
    /// Whether the worker's file names the interpreter.
    pub is_python_chosen: bool,
    /// Keys in the worker's file that have no effect here.
    pub ignored_keys: Vec<String>,
}

impl EmbeddedWorker {
    /// Returns `None` if no worker is wanted.
    pub fn new(
        settings: &Settings,
        replica: &StartupConfig,
    ) -> Result<Option<Self>, SettingsError> {
        if !settings.with_worker && settings.worker_config.is_none() {
            return Ok(None);
        }
        let worker = read_settings(settings, replica)?;
        if worker.task_user.is_some() {
            check_outside_the_data(&worker, &replica.data_dir)?;
        }
        let shim = std::env::current_exe().unwrap_or_default().with_file_name("workerd");
        let mut config = WorkerConfig::from_settings(&worker, shim)?;
        config.private_dirs.push(replica.data_dir.clone());
        config.private_dirs.extend(replica.secrets_key_file.clone());
        // This replica comes first, because it answers even if the network is down.
        let members = replica.membership.members.iter().map(|row| row.client_address.clone());
        let others = members.filter(|address| *address != replica.client_addr);
        let endpoints =
            std::iter::once(local_address(&replica.client_addr)).chain(others).collect();
        let is_admin = matches!(
            replica.access.client_rule(),
            AnonymousRule::SameUser | AnonymousRule::Role(AccessRole::ROLE_ADMIN)
        );
        // A stored identity needs the file, too, because the port may have got or lost TLS since.
        let joins = !is_admin
            || config.task_user.is_some()
            || config.dir.join(WORKER_IDENTITY_FILE).exists();
        let join = joins.then(|| replica.data_dir.join(ADMIN_FILE));
        let access = AccessOptions { endpoints, endpoints_given: true, node_id_given: true, join };
        let is_python_chosen = origin!(worker.python).is_given();
        let ignored = worker.given_keys().filter(|key| KEYS_OF_WORKERD.contains(key));
        let ignored_keys = ignored.map(str::to_owned).collect();
        Ok(Some(Self { config, access, is_python_chosen, ignored_keys }))
    }
}

/// Reads the file of `--worker-config`, with defaults that follow from the replica's settings.
fn read_settings(
    settings: &Settings,
    replica: &StartupConfig,
) -> Result<WorkerSettings, SettingsError> {
    let dir = replica.data_dir.join("worker").display().to_string();
    let node_id = format!("controld-{}", replica.membership.node);
    let defaults = [
        ("dir", dir.as_str()),
        ("node_id", node_id.as_str()),
        ("preset", origin!(settings.preset).text()),
        ("cloud_provider", settings.cloud_provider.as_deref().unwrap_or_default()),
        ("region", settings.region.as_deref().unwrap_or_default()),
    ];
    WorkerSettings::load_with_defaults(settings.worker_config.as_deref(), &defaults)
}

fn check_outside_the_data(worker: &WorkerSettings, data_dir: &Path) -> Result<(), SettingsError> {
    let origin = origin!(worker.task_user);
    let absolute = |path: &Path| std::path::absolute(path).map_err(|error| origin.invalid(error));
    if absolute(&worker.dir)?.starts_with(absolute(data_dir)?) {
        return Err(origin
            .invalid("tasks must not enter the data directory; set `dir` to a folder outside it"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use raftgrid_config::program;
    use raftgrid_config::usage::Parsed;

    use super::*;

    fn embedded(args: &[&str]) -> Result<Option<EmbeddedWorker>, SettingsError> {
        let first = ["--node-id", "1", "--data-dir", "/d", "--bootstrap"];
        let Parsed::Run(invocation) = program::parse(&[&first[..], args].concat(), [])? else {
            panic!("it prints a text")
        };
        EmbeddedWorker::new(&invocation.settings, &StartupConfig::new(&invocation.settings)?)
    }

    fn with_file(text: &str, args: &[&str]) -> Result<EmbeddedWorker, SettingsError> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, text).expect("writable");
        let flag = ["--worker-config", file.path().to_str().expect("UTF-8")];
        Ok(embedded(&[&flag[..], args].concat())?.expect("a file implies a worker"))
    }

    #[test]
    fn the_worker_needs_no_file() {
        assert!(embedded(&[]).expect("valid").is_none(), "no worker is wanted");
        let worker = embedded(&["--with-worker", "--preset", "local"]).expect("valid");
        let config = worker.expect("wanted").config;
        assert_eq!(config.node_id, "controld-1");
        assert_eq!(config.dir, Path::new("/d/worker"));
        assert_eq!(config.stop_grace_ms, 3_000);
    }

    #[test]
    fn the_file_of_the_worker_overrides_the_defaults_of_the_replica() {
        let text = "dir = '/w'\nregion = 'us'\npass_env = ['A', 'B']";
        let args = ["--region", "eu", "--cloud-provider", "aws"];
        let config = with_file(text, &args).expect("valid").config;
        assert_eq!(config.dir, Path::new("/w"));
        assert_eq!(config.region, "us");
        assert_eq!(config.cloud_provider, "aws");
        assert_eq!(config.pass_env, ["A", "B"]);
        let wrong = with_file("labels = ['zone']", &[]).expect_err("no value").to_string();
        assert!(wrong.contains("KEY=VALUE"), "{wrong}");
    }

    #[test]
    fn keys_that_only_workerd_uses_are_ignored_and_reported() {
        let worker = with_file("slots = 2\nexit_when_idle = '1s'", &[]).expect("valid");
        assert_eq!(worker.ignored_keys, ["exit_when_idle"]);
        assert_eq!(worker.config.idle_exit_ms, None);
    }

    #[test]
    fn a_missing_workerd_fails_the_check() {
        let mut config = with_file("", &[]).expect("valid").config;
        config.shim = PathBuf::from("/none/workerd");
        let error = raftgrid_worker_rpc::check_worker(&config).expect_err("missing").to_string();
        assert!(error.contains("install workerd beside controld"), "{error}");
    }

    #[test]
    fn the_worker_joins_only_if_it_needs_a_token_and_its_tasks_stay_out_of_the_data() {
        let join = |args: &[&str]| embedded(args).expect("valid").expect("wanted").access.join;
        assert_eq!(join(&["--with-worker"]), None);
        assert_eq!(
            join(&["--with-worker", "--anonymous", "reader"]),
            Some(PathBuf::from("/d/admin.json"))
        );
        let wrong = with_file("task_user = 'nobody'", &[]).expect_err("inside").to_string();
        assert!(wrong.contains("set `dir`"), "{wrong}");
    }
}

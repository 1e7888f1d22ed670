//! The worker inside `controld --with-worker`. It works like `workerd`, but calls this replica
//! first. If it needs a token, it joins with the access file of this replica's admin.

use std::path::Path;

use raftgrid_config::{SettingsError, origin};
use raftgrid_proto::v1::AccessRole;
use raftgrid_worker::WorkerConfig;
use raftgrid_worker::settings::chosen_python;
use raftgrid_worker_rpc::{AccessOptions, IDENTITY_FILE};

use crate::access::ADMIN_FILE;
use crate::addresses::local_address;
use crate::settings::Settings;
use crate::startup::StartupConfig;
use crate::values::AnonymousRule;

/// The configuration of the worker in a replica's process.
#[derive(Debug)]
pub struct EmbeddedWorker {
    pub config: WorkerConfig,
    pub access: AccessOptions,
    /// The flag of the interpreter, if the user chose one.
    pub chosen_python: Option<String>,
}

impl EmbeddedWorker {
    /// Returns `None` if no worker is wanted.
    pub fn new(
        settings: &Settings,
        replica: &StartupConfig,
    ) -> Result<Option<Self>, SettingsError> {
        if !settings.with_worker {
            return Ok(None);
        }
        let beside = || std::env::current_exe().unwrap_or_default().with_file_name("workerd");
        let shim = settings.worker_shim.clone().unwrap_or_else(beside);
        let dir = settings.worker_dir.clone().unwrap_or_else(|| replica.data_dir.join("worker"));
        if settings.worker.worker_task_user.is_some() {
            check_outside_the_data(settings, &dir)?;
        }
        let worker = settings.part(&settings.worker);
        let name = format!("controld-{}", replica.membership.node);
        let config = WorkerConfig::new(name, dir, shim).with_settings(&worker, settings.preset)?;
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
        let joins =
            !is_admin || config.task_user.is_some() || config.dir.join(IDENTITY_FILE).exists();
        let join = joins.then(|| replica.data_dir.join(ADMIN_FILE));
        let access = AccessOptions { endpoints, endpoints_given: true, node_id_given: true, join };
        Ok(Some(Self { config, access, chosen_python: chosen_python(&worker) }))
    }
}

fn check_outside_the_data(settings: &Settings, dir: &Path) -> Result<(), SettingsError> {
    let origin = origin!(settings.worker.worker_task_user);
    let absolute = |path: &Path| std::path::absolute(path).map_err(|error| origin.invalid(error));
    if absolute(dir)?.starts_with(absolute(&settings.data_dir)?) {
        return Err(origin.invalid(
            "tasks must not enter the data directory; set --worker-dir to a folder outside it",
        ));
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

    #[test]
    fn the_worker_gets_the_settings_that_begin_with_its_name() {
        assert!(
            embedded(&["--worker-pass-env", "A"]).expect("valid").is_none(),
            "no worker is wanted"
        );
        let args = [
            "--with-worker",
            "--worker-pass-env",
            "A, B",
            "--worker-label",
            "zone=1",
            "--worker-label",
            "x=y",
        ];
        let config = embedded(&args).expect("valid").expect("wanted").config;
        assert_eq!(config.pass_env, ["A", "B"]);
        let labels: Vec<_> =
            config.labels.iter().map(|label| (label.get_key(), label.get_value())).collect();
        assert_eq!(labels, [("zone", "1"), ("x", "y")]);
        let wrong = embedded(&["--with-worker", "--worker-label", "zone"])
            .expect_err("no value")
            .to_string();
        assert!(wrong.contains("KEY=VALUE"), "{wrong}");
    }

    #[test]
    fn the_worker_joins_only_if_it_needs_a_token_and_its_tasks_stay_out_of_the_data() {
        let join = |args: &[&str]| embedded(args).expect("valid").expect("wanted").access.join;
        assert_eq!(join(&["--with-worker"]), None);
        assert_eq!(
            join(&["--with-worker", "--anonymous", "reader"]),
            Some(PathBuf::from("/d/admin.json"))
        );
        let wrong = embedded(&["--with-worker", "--worker-task-user", "nobody"])
            .expect_err("inside")
            .to_string();
        assert!(wrong.contains("--worker-dir"), "{wrong}");
    }
}

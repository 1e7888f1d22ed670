//! The worker inside `controld --with-worker`. It works like `workerd`, but calls this replica
//! first. If it needs a token, it joins with the access file of this replica's admin.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use raftgrid_client::ClientConfig;
use raftgrid_config::{Settings, SettingsError};
use raftgrid_worker::{look_at_gpus, look_at_python, TaskUser, WorkerConfig};
use raftgrid_worker_rpc::{check_worker, run_worker, Access, AccessOptions, Handle, IDENTITY_FILE};
use slog::Logger;

use crate::access::ADMIN_FILE;
use crate::addresses::local_address;
use crate::plan::Plan;

/// The worker's configuration.
pub(crate) struct WorkerPlan {
    config: WorkerConfig,
    access: AccessOptions,
    /// The Python interpreter was configured.
    python_chosen: bool,
}

pub(crate) struct RunningWorker(Handle);

/// Returns the worker's configuration, or `None` if no worker is wanted.
pub(crate) fn plan(settings: &Settings, plan: &Plan) -> Result<Option<WorkerPlan>, SettingsError> {
    if !settings.parse("with_worker")?.unwrap_or(false) {
        return Ok(None);
    }
    let shim = match settings.get("worker_shim").filter(|path| !path.is_empty()) {
        Some(path) => PathBuf::from(path),
        None => std::env::current_exe().unwrap_or_default().with_file_name("workerd"),
    };
    let dir = settings.get("worker_dir").filter(|path| !path.is_empty());
    let dir = dir.map_or_else(|| plan.data_dir.join("worker"), PathBuf::from);
    let mut config = WorkerConfig::new(format!("controld-{}", plan.node), dir, shim);
    config.task_user = task_user(settings, &config.dir, &plan.data_dir)?;
    config.python = settings.get("worker_python").unwrap_or_default().to_owned();
    config.python_path = settings.get("worker_python_path").unwrap_or_default().to_owned();
    config.slots = settings.parse("worker_slots")?.unwrap_or(0);
    config.preset(settings.get("preset").unwrap_or("lan"));
    if settings.given("worker_stop_grace") {
        config.stop_grace_ms = settings.duration_ms("worker_stop_grace")?.unwrap_or(config.stop_grace_ms);
    }
    config.venvs = settings.get("worker_venvs").filter(|path| !path.is_empty()).map(PathBuf::from);
    config.pass_env = settings.list("worker_pass_env").into_iter().map(str::to_owned).collect();
    config.add_labels(&settings.pairs("worker_labels")?);
    config.cloud_provider = settings.get("cloud_provider").unwrap_or_default().to_owned();
    config.region = settings.get("region").unwrap_or_default().to_owned();
    // This replica comes first, because it answers even if the network is down.
    let others =
        plan.members.iter().map(|row| row.client_address.clone()).filter(|address| *address != plan.client_addr);
    let endpoints = std::iter::once(local_address(&plan.client_addr)).chain(others).collect();
    // A stored identity needs the file, too, because the port may have got or lost TLS since.
    let joins = !plan.access.admits_itself() || config.task_user.is_some() || config.dir.join(IDENTITY_FILE).exists();
    let join = joins.then(|| plan.data_dir.join(ADMIN_FILE));
    let access = AccessOptions { endpoints, endpoints_given: true, node_id_given: true, join };
    Ok(Some(WorkerPlan { config, access, python_chosen: settings.given("worker_python") }))
}

fn task_user(settings: &Settings, dir: &Path, data_dir: &Path) -> Result<Option<TaskUser>, SettingsError> {
    let Some(name) = settings.get("worker_task_user").filter(|name| !name.is_empty()) else { return Ok(None) };
    let refused = |why: String| settings.bad("worker_task_user", why);
    let absolute = |path: &Path| std::path::absolute(path).map_err(|error| refused(error.to_string()));
    if absolute(dir)?.starts_with(absolute(data_dir)?) {
        return Err(refused(
            "tasks must not enter the data directory; set --worker-dir to a folder outside it".to_owned(),
        ));
    }
    TaskUser::find(name).map(Some).map_err(|why| refused(why.to_string()))
}

impl WorkerPlan {
    /// Probes the Python interpreter and the GPUs of this machine.
    pub(crate) fn ready(mut self, logger: &Logger) -> Result<Self> {
        let chosen = self.python_chosen.then_some("--worker-python");
        look_at_python(&mut self.config, chosen, logger).map_err(anyhow::Error::msg)?;
        look_at_gpus(&mut self.config, logger);
        Ok(self)
    }

    /// Makes the checks of `start` that change nothing.
    pub(crate) fn check(&self) -> Result<()> {
        // The replica writes the join file when it starts.
        ClientConfig::new(&self.access.endpoints).check_endpoints()?;
        Ok(check_worker(&self.config)?)
    }

    /// Call it after the replica has started. Doesn't wait for a quorum.
    pub(crate) fn start(self, logger: &Logger) -> Result<RunningWorker> {
        let access = Access::read(&self.config, &self.access, logger);
        let handle = access
            .and_then(|access| run_worker(self.config, access, logger))
            .context("failed to start the worker inside this replica")?;
        Ok(RunningWorker(handle))
    }
}

impl RunningWorker {
    /// Hands the tasks back and stops the worker.
    pub(crate) fn stop(self) {
        self.0.drain();
        self.0.join();
    }
}

#[cfg(test)]
mod tests {
    use raftgrid_config::program::flags;
    use structopt::StructOpt;

    use super::*;
    use crate::options::{Options, KEYS};

    fn planned(args: &[&str]) -> Result<Option<WorkerPlan>, SettingsError> {
        let first = ["controld", "--node-id", "1", "--data-dir", "/d", "--bootstrap"];
        let options = Options::from_iter_safe([&first[..], args].concat()).expect("valid flags");
        let settings = Settings::load(KEYS, None, "NONE_", std::iter::empty(), &flags(&options))?;
        plan(&settings, &crate::plan::plan(&settings)?)
    }

    #[test]
    fn the_worker_gets_the_settings_that_begin_with_its_name() {
        assert!(planned(&["--worker-pass-env", "A"]).expect("valid").is_none(), "no worker is wanted");
        let args = ["--with-worker", "--worker-pass-env", "A, B", "--worker-label", "zone=1", "--worker-label", "x=y"];
        let config = planned(&args).expect("valid").expect("wanted").config;
        assert_eq!(config.pass_env, ["A", "B"]);
        let labels: Vec<_> = config.labels.iter().map(|label| (label.get_key(), label.get_value())).collect();
        assert_eq!(labels, [("zone", "1"), ("x", "y")]);
        let wrong = planned(&["--with-worker", "--worker-label", "zone"]).err().expect("no value").to_string();
        assert!(wrong.contains("KEY=VALUE"), "{wrong}");
    }

    #[test]
    fn the_worker_joins_only_if_it_needs_a_token_and_its_tasks_stay_out_of_the_data() {
        let join = |args: &[&str]| planned(args).expect("valid").expect("wanted").access.join;
        assert_eq!(join(&["--with-worker"]), None);
        assert_eq!(join(&["--with-worker", "--anonymous", "reader"]), Some(PathBuf::from("/d/admin.json")));
        let wrong = planned(&["--with-worker", "--worker-task-user", "nobody"]).err().expect("inside").to_string();
        assert!(wrong.contains("--worker-dir"), "{wrong}");
    }
}

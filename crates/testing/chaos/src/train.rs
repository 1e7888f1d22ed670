//! Runs a train job with real workers during a test. At the end, no gradient may be lost or counted
//! twice.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use raftgrid_local_cluster::child::Child;
use raftgrid_local_cluster::spec::{PRESET, worker_arguments};

/// The job and the programs that it needs.
#[derive(Clone, Debug)]
pub struct Train {
    pub gridctl: PathBuf,
    pub workerd: PathBuf,
    /// Python interpreter with the packages that the script needs.
    pub python: PathBuf,
    /// Directories in which tasks find Python modules.
    pub python_path: Option<PathBuf>,
    pub script: PathBuf,
    /// Number of rounds.
    pub rounds: u32,
}

const WORKERS: usize = 2;
const SHARDS: &str = "4";
const NAME: &str = "chaos-train";
/// How long the job may take after the last fault.
const FINISH_TIMEOUT: &str = "300s";

/// A running job. Its workers are killed when this value is dropped.
pub struct Job {
    train: Train,
    endpoints: Vec<String>,
    _workers: Vec<Child>,
}

impl Train {
    /// Starts the workers and submits the job.
    pub fn start(&self, dir: &Path, endpoints: &[String]) -> Result<Job> {
        let workers = (1..=WORKERS)
            .map(|number| self.start_worker(number, dir, endpoints))
            .collect::<Result<_>>()?;
        self.submit(NAME, endpoints)?;
        Ok(Job { train: self.clone(), endpoints: endpoints.to_vec(), _workers: workers })
    }

    /// Starts a worker, with its files in `dir`.
    pub fn start_worker(&self, number: usize, dir: &Path, endpoints: &[String]) -> Result<Child> {
        let name = format!("train-worker-{number}");
        let mut command = Command::new(&self.workerd);
        command
            .args(worker_arguments(dir, &name, endpoints, 2, PRESET))
            .arg("--python")
            .arg(&self.python);
        if let Some(path) = &self.python_path {
            command.arg("--python-path").arg(path);
        }
        Ok(Child::start(&mut command, &dir.join(format!("{name}.log")))?)
    }

    /// Submits a job.
    pub fn submit(&self, name: &str, endpoints: &[String]) -> Result<()> {
        let script = self.script.display().to_string();
        let rounds = self.rounds.to_string();
        self.run_gridctl(
            &[
                "train",
                &script,
                "--name",
                name,
                "--shards",
                SHARDS,
                "--trainers",
                "2",
                "--rounds",
                &rounds,
            ],
            endpoints,
        )
        .map(drop)
    }

    /// Waits for the end of a job and checks its audit. Returns the number of accepted gradients.
    pub fn finish(&self, name: &str, endpoints: &[String]) -> Result<u64> {
        self.run_gridctl(&["job", "wait", name, "--timeout", FINISH_TIMEOUT], endpoints)?;
        let audit = self.run_gridctl(&["job", "audit", name, "--output", "json"], endpoints)?;
        let audit: serde_json::Value =
            serde_json::from_str(&audit).context("failed to read the job's audit")?;
        let figure = |name: &str| audit[name].as_u64();
        match figure("accepted") {
            Some(accepted)
                if accepted > 0 && figure("lost") == Some(0) && figure("duplicated") == Some(0) =>
            {
                Ok(accepted)
            }
            _ => bail!("the audit of the train job {name} found errors: {audit}"),
        }
    }

    fn run_gridctl(&self, words: &[&str], endpoints: &[String]) -> Result<String> {
        let mut command = Command::new(&self.gridctl);
        command.args(words).args(["--endpoints", &endpoints.join(",")]).stdin(Stdio::null());
        let output = command
            .output()
            .with_context(|| format!("failed to start {}", self.gridctl.display()))?;
        if !output.status.success() {
            bail!(
                "gridctl {} failed: {}",
                words.join(" "),
                String::from_utf8_lossy(&output.stderr).trim()
            );
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

impl Job {
    /// Waits for the end of the job and checks its audit.
    pub fn finish(self) -> Result<()> {
        let accepted = self.train.finish(NAME, &self.endpoints)?;
        println!("train job: {accepted} gradients accepted, none lost, none duplicated");
        Ok(())
    }
}

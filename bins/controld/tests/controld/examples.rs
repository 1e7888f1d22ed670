//! The examples of ml-code/examples on a cluster. Each must produce exactly the same model as in a
//! single process.

use std::process::Command;

use crate::harness::{Cluster, checkout, python};
use raftgrid_base::hex;
use sha2::{Digest, Sha256};

/// An example: how to run it, and the Python packages that it needs.
struct Example {
    name: &'static str,
    script: &'static str,
    rounds: &'static str,
    shards: &'static str,
    arguments: &'static [&'static str],
    needs: &'static str,
}

const EXAMPLES: [Example; 8] = [
    Example {
        name: "mlp",
        script: "digits_mlp.py",
        rounds: "4",
        shards: "6",
        arguments: &[],
        needs: "sklearn",
    },
    Example {
        name: "line",
        script: "linear_diabetes.py",
        rounds: "8",
        shards: "4",
        arguments: &[],
        needs: "sklearn",
    },
    Example {
        name: "cnn",
        script: "digits_cnn.py",
        rounds: "3",
        shards: "4",
        arguments: &[],
        needs: "jax, sklearn",
    },
    Example {
        name: "torch",
        script: "digits_torch.py",
        rounds: "2",
        shards: "4",
        arguments: &[],
        needs: "torch, sklearn",
    },
    Example {
        name: "fedavgm",
        script: "fedavg_uneven.py",
        rounds: "3",
        shards: "8",
        arguments: &["--strategy", "fedavgm"],
        needs: "numpy",
    },
    Example {
        name: "fedadam",
        script: "fedavg_uneven.py",
        rounds: "3",
        shards: "8",
        arguments: &["--strategy", "fedadam"],
        needs: "numpy",
    },
    Example {
        name: "diloco",
        script: "local_sgd.py",
        rounds: "4",
        shards: "4",
        arguments: &["--bits", "8"],
        needs: "numpy",
    },
    Example {
        name: "localsgd",
        script: "local_sgd.py",
        rounds: "4",
        shards: "4",
        arguments: &["--outer", "mean", "--bits", "16"],
        needs: "numpy",
    },
];

impl Example {
    fn path(&self) -> String {
        checkout().join("ml-code/examples").join(self.script).display().to_string()
    }

    fn can_run(&self) -> bool {
        let import = format!("import {}", self.needs);
        Command::new(python()).args(["-c", &import]).output().expect("Python runs").status.success()
    }

    /// Runs the example without a cluster and returns the SHA-256 of its model.
    fn model_alone(&self) -> String {
        let output = Command::new(python())
            .args([self.path().as_str(), "--rounds", self.rounds, "--shards", self.shards])
            .args(self.arguments)
            .env("PYTHONPATH", checkout().join("ml-code/src"))
            .envs([("OPENBLAS_NUM_THREADS", "1"), ("OMP_NUM_THREADS", "1")])
            .output()
            .expect("Python runs");
        assert!(
            output.status.success(),
            "{}: {}",
            self.name,
            String::from_utf8_lossy(&output.stderr)
        );
        let text = String::from_utf8(output.stdout).expect("text");
        let line = text.lines().find_map(|line| line.strip_prefix("model sha256="));
        line.unwrap_or_else(|| panic!("{} prints no model: {text}", self.name)).to_owned()
    }

    fn submit(&self, cluster: &Cluster) {
        let path = self.path();
        let mut line = vec!["train", path.as_str(), "--name", self.name, "--rounds", self.rounds];
        // The bits depend on the number of threads.
        line.extend([
            "--set",
            "task.env.OPENBLAS_NUM_THREADS=1",
            "--set",
            "task.env.OMP_NUM_THREADS=1",
        ]);
        let endpoints = cluster.endpoints().join(",");
        line.extend_from_slice(&[
            "--shards",
            self.shards,
            "--trainers",
            "2",
            "--endpoints",
            &endpoints,
            "--",
        ]);
        line.extend_from_slice(self.arguments);
        let output = Command::new(crate::harness::program("gridctl"))
            .args(&line)
            .output()
            .expect("gridctl runs");
        assert!(
            output.status.success(),
            "{}: {}",
            self.name,
            String::from_utf8_lossy(&output.stderr)
        );
    }

    /// Waits for the job and returns the SHA-256 of its model.
    fn model_on(&self, cluster: &Cluster, folder: &std::path::Path) -> String {
        let (code, out, errors) = cluster.gridctl(&["job", "wait", self.name, "--timeout", "180s"]);
        assert_eq!(code, 0, "{}: {out}{errors}", self.name);
        let file = folder.join(self.name);
        let model = format!("{}/model@latest", self.name);
        let to = file.display().to_string();
        let (code, out, errors) = cluster.gridctl(&["artifact", "get", &model, &to]);
        assert_eq!(code, 0, "{}: {out}{errors}", self.name);
        let bytes = std::fs::read(file).expect("the model is there");
        hex::encode(&Sha256::digest(&bytes))
    }
}

#[test]
#[ignore = "is slow; the campaign `frameworks` runs it"]
fn campaign_each_example_produces_the_same_model_on_a_cluster_and_alone() {
    let mut cluster = Cluster::start_steady(3, &[]);
    for number in 1..=2 {
        cluster.start_worker(&format!("worker-{number}"));
    }
    let (run, left): (Vec<&Example>, Vec<&Example>) =
        EXAMPLES.iter().partition(|example| example.can_run());
    for example in left {
        println!("{} needs {}, which is not installed", example.name, example.needs);
    }
    assert!(run.len() >= 4, "at least NumPy is installed");
    run.iter().for_each(|example| example.submit(&cluster));
    let model_alone: Vec<String> = run.iter().map(|example| example.model_alone()).collect();
    let folder = tempfile::tempdir().expect("a folder");
    for (example, expected) in run.iter().zip(model_alone) {
        assert_eq!(example.model_on(&cluster, folder.path()), expected, "{}", example.name);
    }
}

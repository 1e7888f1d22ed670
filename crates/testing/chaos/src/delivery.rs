//! What a user gets from a completed training, beside its model. The campaigns' scripts make it
//! from the model that `load_final` returns.

use anyhow::{Context, Result, ensure};
use raftgrid_base::hex;
use raftgrid_client::Client;

/// The file that the scripts write after the last round.
pub const OUTPUT: &str = "final.bin";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delivery {
    /// The job's result, as JSON.
    pub result: String,
    /// The SHA-256 of each output, in hex.
    pub outputs: Vec<String>,
}

impl Delivery {
    /// Fails if the result names another model than the ledger, in its key `model_sha256`.
    pub fn of(client: &Client, job_id: &str) -> Result<Self> {
        let job = client.get_job(job_id).context("failed to get the job")?.take_job();
        let result: serde_json::Value = serde_json::from_str(&job.result_json).unwrap_or_default();
        if let Some(loaded) = result["model_sha256"].as_str() {
            let model = hex::encode(&job.model_digest);
            ensure!(loaded == model, "the script has loaded the model {loaded}, and not {model}");
        }
        let mut outputs = Vec::new();
        for name in &job.outputs {
            let head = client
                .get_artifact(name, &mut std::io::sink(), &mut |_, _| ())
                .with_context(|| format!("failed to download {name}"))?;
            outputs.push(hex::encode(&head.digest));
        }
        Ok(Self { result: job.result_json, outputs })
    }
}

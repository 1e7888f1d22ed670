//! The tasks that the owner of this machine accepts. The worker checks them itself, because a site
//! need not trust the cluster.

use raftgrid_base::hex;
use raftgrid_proto::exit_code;
use raftgrid_proto::v1::{TaskSpec, TrainSpec};
use serde::Serialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::config::WorkerConfig;
use crate::limits::ACCEPTED_CODE_BYTES_MAX;
use crate::process::task_data::{
    CommandWorkload, MatmulWorkload, PythonWorkload, SetupError, TorchrunWorkload, Workload,
};

/// A task as it will run, if the worker accepts it.
pub(crate) struct Candidate<'a> {
    pub(crate) group: &'a str,
    pub(crate) workload: &'a Workload,
    pub(crate) spec: &'a TaskSpec,
    /// The SHA-256 of the job's folder, in hexadecimal digits. Empty if it has none.
    pub(crate) bundle_digest: &'a str,
    /// In the order of their names.
    pub(crate) inputs: Vec<InputContent>,
    /// Empty unless the task is a trainer.
    pub(crate) train: &'a TrainSpec,
}

/// An input as the task sees it. The name of its artifact doesn't matter.
#[derive(Serialize)]
pub(crate) struct InputContent {
    pub(crate) name: String,
    /// SHA-256.
    pub(crate) digest: Vec<u8>,
    pub(crate) is_folder: bool,
}

impl Candidate<'_> {
    /// Whether the submitter knows the task's seed, and so can subtract its privacy noise.
    fn has_public_seed(&self) -> bool {
        match self.workload {
            Workload::Train(_) => !self.train.private,
            // The tasks of a Flower run get their seed in this way.
            Workload::Python(python) => {
                python.config.as_ref().is_some_and(|config| !config["seed"].is_null())
            }
            Workload::Command(_) | Workload::Matmul(_) | Workload::Torchrun(_) => false,
        }
    }

    /// Returns the SHA-256 of all that decides which code runs, and what leaves the machine.
    fn digest(&self) -> String {
        let parts = json!([
            workload_parts(self.workload),
            spec_parts(self.spec),
            train_parts(self.train),
            self.bundle_digest,
            self.inputs,
            self.has_public_seed(),
        ]);
        hex::encode(&Sha256::digest(parts.to_string()))
    }
}

/// Returns the task to the scheduler unless it is accepted.
pub(crate) fn check(config: &WorkerConfig, candidate: &Candidate<'_>) -> Result<(), SetupError> {
    let refusal = |why: String| {
        SetupError::new(exit_code::TRY_AGAIN, format!("node {} {why}", config.node_id))
    };
    let group = candidate.group;
    if !config.accepted_groups.is_empty()
        && !config.accepted_groups.iter().any(|accepted| accepted == group)
    {
        return Err(refusal(format!("accepts no tasks of group {group}")));
    }
    if config.requires_privacy && candidate.has_public_seed() {
        let advice = "train with --private, and run Flower without --reproducible";
        return Err(refusal(format!("accepts no task with a public seed; {advice}")));
    }
    let Some(path) = &config.accepted_code else { return Ok(()) };
    // A script runs the code in a checkpoint that it unpickles, and no digest covers that.
    if candidate.spec.has_checkpoints() {
        return Err(refusal("accepts only listed code, and so no checkpoint folder".to_owned()));
    }
    if let Some(input) = candidate.inputs.iter().find(|input| input.digest.is_empty()) {
        return Err(refusal(format!(
            "accepts only listed code, and the input `{}` has no SHA-256; download it, and store \
             it as a file",
            input.name
        )));
    }
    // It is read for each task, so a change needs no restart.
    let list = raftgrid_config::text_file::read(path, ACCEPTED_CODE_BYTES_MAX)
        .map_err(|error| refusal(format!("can't read its list of code: {error}")))?;
    let digest = candidate.digest();
    if list.split(['\r', '\n']).any(|line| line.split_whitespace().next() == Some(&digest)) {
        return Ok(());
    }
    Err(refusal(format!(
        "does not accept the code {digest}; its owner can add that to {}",
        path.display()
    )))
}

// The patterns below name every field. So a new field doesn't compile until it is hashed, or left
// out on purpose. They leave out `inputs`, because `Candidate` has their content.

fn workload_parts(workload: &Workload) -> Value {
    match workload {
        Workload::Command(CommandWorkload { argv, env, stdin, inputs: _ }) => {
            json!(["command", argv, env, stdin])
        }
        Workload::Python(python) => json!(["python", python_parts(python)]),
        Workload::Train(python) => json!(["train", python_parts(python)]),
        Workload::Matmul(MatmulWorkload { n, seed }) => json!(["matmul", n, seed]),
        Workload::Torchrun(TorchrunWorkload {
            python,
            nnodes,
            nproc_per_node,
            max_restarts,
            rdzv_conf,
            local_addr,
        }) => {
            let options = json!([nnodes, nproc_per_node, max_restarts, rdzv_conf, local_addr]);
            json!(["torchrun", python_parts(python), options])
        }
    }
}

fn python_parts(python: &PythonWorkload) -> Value {
    let PythonWorkload {
        script,
        code,
        env,
        stdin,
        inputs: _,
        // Only the accepted script reads these, so a job may change them.
        args: _,
        config: _,
        parameters: _,
        init: _,
    } = python;
    json!([script, code, env, stdin])
}

fn spec_parts(spec: &TaskSpec) -> Value {
    let TaskSpec {
        env,
        requirements,
        requirements_file,
        image,
        secrets,
        outputs,
        optional_outputs,
        // `check` refuses them.
        checkpoints: _,
        // `Candidate` has its content.
        bundle_artifact: _,
        // These decide only where, when and how long the task runs.
        resources: _,
        gpus_if_any: _,
        limits: _,
        max_retries: _,
        retries_given: _,
        start_timeout_ms: _,
        run_timeout_ms: _,
        deadline_unix_ms: _,
        queue_ttl_ms: _,
        constraints: _,
        priority: _,
        on_disconnect: _,
        preferred_nodes: _,
        queue: _,
        preferences: _,
        spread_over: _,
        preemptible: _,
        labels: _,
        depends_on: _,
        legacy_agents: _,
        auxiliary: _,
        // The worker doesn't read protobuf's own fields.
        unknown_fields: _,
        cached_size: _,
    } = spec;
    let variables: Vec<[&str; 2]> = env.iter().map(|it| [it.get_key(), it.get_value()]).collect();
    let lists = [secrets.as_slice(), outputs.as_slice(), optional_outputs.as_slice()];
    json!([variables, requirements, requirements_file, image, lists])
}

fn train_parts(train: &TrainSpec) -> Value {
    let TrainSpec {
        private,
        // Without sites, a loop sends its variables, and other workers get the gradients.
        sites,
        // These are parameters of the training, like the arguments of its script.
        shards: _,
        trainers: _,
        rounds: _,
        quorum: _,
        seed: _,
        verify: _,
        verifies_when_idle: _,
        spares: _,
        elastic: _,
        mode: _,
        platform: _,
        openblas_coretype: _,
        retain_rounds: _,
        initial_model: _,
        optimizer: _,
        combine: _,
        norm_limit: _,
        processes: _,
        origin: _,
        keep_bytes: _,
        tolerance: _,
        min_contributions: _,
        round_deadline_ms: _,
        extensions_max: _,
        on_shortfall: _,
        unknown_fields: _,
        cached_size: _,
    } = train;
    json!([private, sites.is_empty()])
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::Label;

    use super::*;
    use crate::process::task_data::plan;

    const SCRIPT: &str = r#"{"script":"a.py"}"#;

    fn workload(task_type: &str, data: &str) -> Workload {
        plan(task_type, data.as_bytes()).expect("valid")
    }

    fn candidate(workload: &Workload) -> Candidate<'_> {
        Candidate {
            group: "shared",
            workload,
            spec: Default::default(),
            bundle_digest: "1",
            inputs: Vec::new(),
            train: Default::default(),
        }
    }

    fn digest_of(data: &str) -> String {
        candidate(&workload("python", data)).digest()
    }

    #[test]
    fn only_the_parameters_of_a_script_can_change_without_a_new_digest() {
        assert_eq!(digest_of(r#"{"args":["--lr"],"job":"b","script":"a.py"}"#), digest_of(SCRIPT));
        assert_eq!(digest_of(r#"{"script":"a.py","config":{"seed":null}}"#), digest_of(SCRIPT));
        for other in [
            r#"{"script":"b.py"}"#,
            r#"{"script":"a.py","env":{"LD_PRELOAD":"x"}}"#,
            r#"{"script":"a.py","config":{"seed":0}}"#,
            r#"{"script":"a.py","parameters":{"seed":0}}"#,
        ] {
            assert_ne!(digest_of(other), digest_of(SCRIPT), "{other}");
        }
    }

    #[test]
    fn the_digest_is_that_of_the_parsed_task() {
        assert_eq!(digest_of(r#"["a.py"]"#), digest_of(SCRIPT));
        assert_ne!(digest_of(r#"["b.py"]"#), digest_of(SCRIPT));
    }

    #[test]
    fn the_digest_covers_the_spec_and_the_folder() {
        let script = workload("python", SCRIPT);
        let changes: [fn(&mut TaskSpec); 3] = [
            |spec| spec.env.push(Label::default()),
            |spec| spec.set_requirements("evil".to_owned()),
            |spec| spec.optional_outputs.push("/data/patients".to_owned()),
        ];
        for change in changes {
            let mut spec = TaskSpec::new();
            change(&mut spec);
            assert_ne!(Candidate { spec: &spec, ..candidate(&script) }.digest(), digest_of(SCRIPT));
        }
        let other_folder = Candidate { bundle_digest: "2", ..candidate(&script) };
        assert_ne!(other_folder.digest(), digest_of(SCRIPT));
    }

    #[test]
    fn the_digest_covers_the_content_of_inputs() {
        let script = workload("python", r#"{"script":"a.py","inputs":{"tool.py":"tool"}}"#);
        let with_content = |digest: Vec<u8>| {
            let input = InputContent { name: "tool.py".to_owned(), digest, is_folder: false };
            Candidate { inputs: vec![input], ..candidate(&script) }.digest()
        };
        assert_ne!(with_content(vec![1]), with_content(vec![2]));
    }

    #[test]
    fn the_digest_covers_what_a_training_sends() {
        let training = workload("train", SCRIPT);
        let digest = |train| Candidate { train: &train, ..candidate(&training) }.digest();
        let at_sites = TrainSpec { sites: vec!["north".to_owned()].into(), ..TrainSpec::new() };
        assert_ne!(digest(at_sites), digest(TrainSpec::new()));
        assert_eq!(digest(TrainSpec { rounds: 9, ..TrainSpec::new() }), digest(TrainSpec::new()));
    }

    #[test]
    fn only_a_private_training_has_a_secret_seed() {
        let training = workload("train", SCRIPT);
        assert!(candidate(&training).has_public_seed());
        let private = TrainSpec { private: true, ..TrainSpec::new() };
        assert!(!Candidate { train: &private, ..candidate(&training) }.has_public_seed());
    }
}

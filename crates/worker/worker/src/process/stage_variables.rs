//! The variables that the worker sets for an attempt, after those that the task has chosen.

use std::path::Path;

use raftgrid_proto::groups::{group_of, key_prefix};
use raftgrid_proto::v1::Job;

use super::container::{self, Container};
use super::environment::{self, Variables, add_element, add_training};
use super::stage::{Stage, place_of};
use super::task_data::Workload;
use super::task_inputs::INPUTS_FOLDER;
use super::{compiler_caches, gang};
use crate::files::home;
use crate::machine::engine::Engine;
use crate::machine::gpus;
use crate::table::TaskContext;

impl Stage<'_> {
    /// Adds the variables that the task can't change.
    pub(super) fn add_variables(
        &self,
        variables: &mut Variables,
        plan: &Workload,
        job: Option<&Job>,
        container: Option<&Container>,
    ) {
        let config = &self.shared.config;
        let task = self.task;
        variables.extend(self.secrets.clone());
        if !self.secrets.is_empty() {
            variables.insert("RAFTGRID_SECRETS".to_owned(), self.task.get_spec().secrets.join(","));
        }
        // Otherwise torchrun kills its ranks after 30 s, while they store their states.
        let grace_s = config.stop_grace_ms.div_ceil(1_000).max(1).to_string();
        variables.entry("TORCH_ELASTIC_SHUTDOWN_TIMEOUT".to_owned()).or_insert(grace_s);
        let python = variables.get("VIRTUAL_ENV").unwrap_or(&config.python);
        let runtime = container.map_or(python, |container| &container.image).clone();
        compiler_caches::add(variables, &self.home.cache, &runtime);
        compiler_caches::remove_stale_locks(&self.home.cache, self.user);
        let mut set = |key: &str, value: &dyn std::fmt::Display| {
            variables.insert(key.to_owned(), value.to_string())
        };
        set("RAFTGRID_CACHE", &self.home.cache.display());
        if let Some(file) = &self.home.access_file {
            set("RAFTGRID_ACCESS", &file.display());
            set("RAFTGRID_KEY_PREFIX", &key_prefix(group_of(task.get_principal())));
        }
        if !config.is_at_site() {
            set("RAFTGRID_KEPT_FOLDER", &self.folder.display());
        }
        let inputs = self.folder.join(INPUTS_FOLDER);
        if plan.inputs().next().is_some() {
            set("RAFTGRID_INPUTS", &inputs.display());
        }
        self.add_gpus(variables, container);
        add_element(variables, task);
        if let Some(job) = job {
            add_training(variables, job.get_spec().get_train());
            if !job.nondeterministic_operation.is_empty() {
                variables.insert("RAFTGRID_STRICT_KERNELS".to_owned(), "0".to_owned());
            }
        }
        if let Some(place) = place_of(task).filter(|_| !matches!(plan, Workload::Torchrun(_))) {
            gang::add(variables, &place);
            self.add_interface(variables, &config.address);
        }
    }

    pub(super) fn add_interface(&self, variables: &mut Variables, address: &str) {
        let of_nccl = gang::add_interface(variables, address);
        if let Some(name) = of_nccl.filter(|_| !self.task.gpu_ids.is_empty()) {
            let line = format!("[raftgrid: NCCL_SOCKET_IFNAME is {name}, which has {address}]\n");
            self.log.append(line.as_bytes());
        }
    }

    /// The list is empty if the task has asked for no GPU, so that it can't use those of others.
    fn add_gpus(&self, variables: &mut Variables, container: Option<&Container>) {
        let config = &self.shared.config;
        let ids = &self.task.gpu_ids;
        if config.gpus.is_empty()
            && ids.is_empty()
            && !(config.gpus_are_real && gpus::has_driver(config))
        {
            return;
        }
        // Some libraries fail on UUIDs. But podman numbers the cards of a container from 0.
        let health = self.shared.table.gpus.health.lock().clone();
        let has_numbers =
            container.is_none_or(|it| it.engine != Engine::Podman) && !health.has_lost_card;
        let known = || config.gpus.iter().chain(&health.gpus);
        let number = |id: &String| Some(known().find(|it| it.id == *id)?.index.to_string());
        let numbers = ids.iter().map(number).collect::<Option<Vec<_>>>().filter(|_| has_numbers);
        let list = numbers.unwrap_or_else(|| ids.to_vec()).join(",");
        variables.insert("CUDA_VISIBLE_DEVICES".to_owned(), list);
        variables.insert("CUDA_DEVICE_ORDER".to_owned(), "PCI_BUS_ID".to_owned());
    }

    pub(super) fn variables_in_container(&self, of_worker: Variables) -> Variables {
        let mut variables = environment::for_container(of_worker, &self.shared.config.pass_env);
        let python_path = Path::new(container::PACKAGE).parent().unwrap_or(Path::new("/"));
        let own = [
            ("HOME", self.home.folder.as_path()),
            ("XDG_CACHE_HOME", &self.home.cache),
            ("TMPDIR", &Path::new(container::HOME).join(home::TMP)),
            ("PYTHONPATH", python_path),
        ];
        variables.extend(own.map(|(key, path)| (key.to_owned(), path.display().to_string())));
        variables
    }

    /// `bundle` is the digest of its code.
    pub(super) fn add_own_variables(
        &self,
        variables: &mut Variables,
        context: &TaskContext,
        token: &str,
        bundle: String,
    ) {
        let shared = self.shared;
        let endpoints =
            shared.control_plane.endpoints().unwrap_or_else(|| shared.config.endpoints.clone());
        let own = [
            ("RAFTGRID_TASK_API", shared.task_api_address.clone()),
            ("RAFTGRID_TOKEN", token.to_owned()),
            ("RAFTGRID_JOB", context.job_id.clone()),
            ("RAFTGRID_TASK", context.task_id.clone()),
            ("RAFTGRID_ATTEMPT", context.attempt.to_string()),
            ("RAFTGRID_NUM_SHARDS", context.num_shards.to_string()),
            ("RAFTGRID_CONFIG", context.config_json.clone()),
            // The digest, not the path: it is part of the platform fingerprint, which must not
            // differ between workers.
            ("RAFTGRID_BUNDLE", bundle),
            ("RAFTGRID_NODE", context.node_id.clone()),
            ("RAFTGRID_DIR", self.folder.to_string_lossy().into_owned()),
            ("RAFTGRID_LEASE_EPOCH", context.epoch.to_string()),
            ("RAFTGRID_ENDPOINTS", endpoints.join(",")),
        ];
        variables.extend(own.map(|(key, value)| (key.to_owned(), value)));
    }
}

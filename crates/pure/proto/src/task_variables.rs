//! Which of a worker's environment variables its tasks inherit.
//!
//! Tasks belong to other users than the shell that has started the worker. So they get only what
//! describes the machine. In a pattern, `*` at the end stands for any rest.

/// One line for each subject.
const ALLOWED: &[&str] = &[
    "PATH HOME USER LOGNAME SHELL TERM TZ LANG LANGUAGE LC_* HOSTNAME",
    "XDG_CACHE_HOME XDG_STATE_HOME",
    // Libraries, compilers and interpreters
    "LD_LIBRARY_PATH LD_PRELOAD LIBRARY_PATH CPATH C_INCLUDE_PATH CPLUS_INCLUDE_PATH CC CXX",
    "PKG_CONFIG_PATH CMAKE_PREFIX_PATH JAVA_HOME MALLOC_* PYTHON* PYENV_* VIRTUAL_ENV CONDA_PREFIX",
    // Accelerators
    "CUDA* CUDNN_* CUBLAS_* NVIDIA_* NVTE_* ROCM_* ROCR_* HIP_* HSA_* MIOPEN_* ZE_* TPU_*",
    // Networks
    "NCCL_* RCCL_* GLOO_* TP_SOCKET_IFNAME UCX_* FI_* OFI_* NVSHMEM_* RDMAV_* OMPI_MCA_*",
    // Threads and kernels
    "OMP_* GOMP_* KMP_* MKL_* OPENBLAS_* NUMEXPR_* ATEN_* ONEDNN_* DNNL_* RAYON_NUM_THREADS",
    // Frameworks, with their caches
    "TORCH* PYTORCH_* TRITON_* XLA_* JAX_* TF_* KERAS_* HF_* HUGGINGFACE_* TRANSFORMERS_*",
    "TOKENIZERS_* SENTENCE_TRANSFORMERS_HOME TIKTOKEN_CACHE_DIR NLTK_DATA NUMBA_* MPLCONFIGDIR",
    "WANDB_DIR WANDB_CACHE_DIR WANDB_MODE CCACHE_DIR",
    // Packages and images
    "PIP_* UV_* APPTAINER_CACHEDIR APPTAINER_TMPDIR",
    // Proxies and certificates
    "http_proxy https_proxy all_proxy no_proxy grpc_proxy HTTP_PROXY HTTPS_PROXY ALL_PROXY",
    "NO_PROXY SSL_CERT_FILE SSL_CERT_DIR REQUESTS_CA_BUNDLE CURL_CA_BUNDLE",
];

/// A name with one of these words between its underscores is that of a credential.
const SECRET_WORDS: &[&str] = &[
    "TOKEN",
    "TOKENS",
    "KEY",
    "APIKEY",
    "SECRET",
    "PASSWORD",
    "PASSWD",
    "PASS",
    "CREDENTIALS",
    "AUTH",
    "LICENSE",
    "CONNECTION",
];

/// Frameworks would take their ranks from the worker's own batch job.
const BATCH_JOB: &[&str] = &["SLURM_*", "PMI_*", "PMIX_*", "OMPI_COMM_*"];

/// With those of systemd, a task could report in the name of the worker.
const OF_THE_WORKER: &[&str] = &["RAFTGRID_*", "NOTIFY_SOCKET", "WATCHDOG_*"];

/// Returns whether a name fits a pattern.
pub fn matches(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == name, |start| name.starts_with(start))
}

/// Returns whether the name is that of a credential.
pub fn is_secret(name: &str) -> bool {
    name.to_ascii_uppercase().split('_').any(|word| SECRET_WORDS.contains(&word))
}

/// Returns whether tasks inherit a variable. `passed` has further names and patterns. A credential,
/// or a variable of a batch job, passes only by its full name.
pub fn is_inherited(name: &str, passed: &[String]) -> bool {
    let is_in = |patterns: &[&str]| patterns.iter().any(|pattern| matches(pattern, name));
    if is_in(OF_THE_WORKER) {
        return false;
    }
    if is_secret(name) || is_in(BATCH_JOB) {
        return passed.iter().any(|passed| passed == name);
    }
    let allowed = ALLOWED.iter().flat_map(|line| line.split(' '));
    allowed.chain(passed.iter().map(String::as_str)).any(|pattern| matches(pattern, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_inherits_what_describes_the_machine() {
        let names = "CUDA_VISIBLE_DEVICES NCCL_SOCKET_IFNAME https_proxy HF_HOME LD_LIBRARY_PATH \
                     TOKENIZERS_PARALLELISM UV_CACHE_DIR PATH";
        for name in names.split(' ') {
            assert!(is_inherited(name, &[]), "{name}");
        }
    }

    #[test]
    fn no_pattern_passes_a_credential() {
        let everything = ["*".to_owned()];
        let names = "HF_TOKEN HF_TOKEN_PATH WANDB_API_KEY GITHUB_TOKEN AWS_SECRET_ACCESS_KEY \
                     UV_INDEX_LAB_PASSWORD SSH_AUTH_SOCK SLURM_PROCID";
        for name in names.split(' ') {
            assert!(!is_inherited(name, &everything), "{name}");
            assert!(is_inherited(name, &[name.to_owned()]), "{name}");
        }
    }

    #[test]
    fn an_unknown_variable_passes_only_if_it_is_named() {
        assert!(!is_inherited("DATABASE_URL", &[]));
        assert!(is_inherited("LAB_DATA", &["LAB_*".to_owned()]));
        assert!(!is_inherited("RAFTGRID_ACCESS", &["RAFTGRID_ACCESS".to_owned()]));
    }
}

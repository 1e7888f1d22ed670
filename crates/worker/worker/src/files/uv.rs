//! Runs uv so that it chooses the packages that pip would choose on this machine.

use std::cell::OnceCell;
use std::path::Path;

use raftgrid_proto::exit_code;

use crate::process::environment::Variables;
use crate::process::helper::{Failed, Helper, Run};
use crate::process::task_data::SetupError;

/// The content of `Uv::index_file`. The address may have a password, so it stays in a variable.
pub(super) const INDEX_LINE: &str = "--index-url ${RAFTGRID_INDEX_URL}";
const INDEX_VARIABLE: &str = "RAFTGRID_INDEX_URL";
/// A task must not change what uv has cached, so an environment has copies.
const SETTINGS: [(&str, &str); 5] = [
    ("UV_LINK_MODE", "copy"),
    ("UV_COMPILE_BYTECODE", "1"),
    ("UV_PYTHON_DOWNLOADS", "never"),
    ("UV_NO_PROGRESS", "1"),
    ("UV_NO_WRAP", "1"),
];
/// Settings of pip, the variables with which uv takes them, and what separates their values there.
const FROM_PIP: [(&str, &str, &str); 4] = [
    ("extra-index-url", "UV_EXTRA_INDEX_URL", " "),
    ("find-links", "UV_FIND_LINKS", ","),
    ("trusted-host", "UV_INSECURE_HOST", " "),
    ("cert", "SSL_CERT_FILE", " "),
];
/// With pip, the `--index-url` of a file replaces all indexes of the machine. With uv, these
/// variables and its own settings would win.
const WITHOUT_INDEXES: &str =
    "env -u UV_INDEX_URL -u UV_DEFAULT_INDEX -u UV_EXTRA_INDEX_URL -u UV_INDEX UV_NO_CONFIG=1";

pub(super) struct Uv<'a> {
    pub(super) folder: &'a Path,
    pub(super) python: &'a str,
    pub(super) of_pip: Variables,
    /// Has `INDEX_LINE`. Unlike a variable, such a file gives way to the index of a project.
    pub(super) index_file: &'a str,
    /// The task's file, if it has the format of pip.
    pub(super) requirements: Option<&'a str>,
    pub(super) has_own_index: OnceCell<bool>,
}

impl Uv<'_> {
    /// `what` is a verb with its object. Returns stdout.
    pub(super) fn run(
        &self,
        run: Run<'_>,
        what: &str,
        words: &[&str],
        mut variables: Variables,
    ) -> Result<String, SetupError> {
        let has_own_index = self.has_own_index(run)?;
        let index = self.of_pip.get("index-url").filter(|_| !has_own_index);
        let mut words = [&["uv"], words].concat();
        let is_pip = words[1] == "pip";
        if let Some(index) = index {
            let name = if is_pip { INDEX_VARIABLE } else { "UV_INDEX_URL" };
            variables.insert(name.to_owned(), index.clone());
        }
        if is_pip && self.has_no_index() {
            words.insert(3, "--no-index");
        } else if is_pip && index.is_some() {
            words.splice(3..3, ["-c", self.index_file]);
        }
        if has_own_index {
            words.splice(0..0, WITHOUT_INDEXES.split(' '));
        }
        variables.extend(self.variables());
        run(Helper { variables, ..Helper::new(self.folder, &words) })?
            .map_err(|failed| explain(what, &failed))
    }

    fn has_no_index(&self) -> bool {
        let is_on = |value: &String| ["1", "true", "yes", "on"].contains(&&*value.to_lowercase());
        self.of_pip.get("no-index").is_some_and(is_on)
    }

    fn variables(&self) -> Variables {
        let mut variables: Variables =
            SETTINGS.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        for (setting, variable, separator) in FROM_PIP {
            let values = self.of_pip.get(setting).map(|it| Vec::from_iter(it.split_whitespace()));
            variables.extend(values.map(|values| (variable.to_owned(), values.join(separator))));
        }
        if self.requirements.is_some() {
            // pip takes the best version of all indexes, and uv only looks at the first with any.
            variables.insert("UV_INDEX_STRATEGY".to_owned(), "unsafe-best-match".to_owned());
        }
        variables
    }

    /// Whether the task's file, or one that it includes, has `--index-url`. uv has no command for
    /// this question, but it refuses two files with different indexes before it does anything else.
    fn has_own_index(&self, run: Run<'_>) -> Result<bool, SetupError> {
        let Some(file) = self.requirements else { return Ok(false) };
        if let Some(known) = self.has_own_index.get() {
            return Ok(*known);
        }
        // The expected error must not reach the task's log.
        let script = r#"uv pip compile --offline --no-deps --no-build "$@" 2>&1 >/dev/null; true"#;
        let words = ["sh", "-c", script, "sh", "--python", self.python, "-c", self.index_file];
        let mut helper = Helper::new(self.folder, &[&words[..], &["--", file]].concat());
        helper.variables.insert(INDEX_VARIABLE.to_owned(), "https://index.invalid".to_owned());
        let is_conflict = run(helper)?.is_ok_and(|said| said.contains("Multiple index URLs"));
        Ok(*self.has_own_index.get_or_init(|| is_conflict))
    }
}

fn explain(what: &str, failed: &Failed) -> SetupError {
    if failed.code == exit_code::NOT_FOUND {
        let reason = "requirements: the worker has no uv; pip install uv there";
        return SetupError::new(exit_code::TRY_AGAIN, reason);
    }
    // No retry finds other versions.
    let is_final = failed.reason.contains("unsatisfiable") && !failed.reason.contains("Python");
    let code = if is_final { exit_code::DATA } else { 1 };
    SetupError::new(code, format!("requirements: failed to {what}: {}", failed.reason))
}

//! Paths in a checkpoint folder, and what their names say.

use std::collections::BTreeMap;

/// Endings of logs, plots and settings.
const SIDE_ENDINGS: [&str; 19] = [
    ".log",
    ".out",
    ".err",
    ".csv",
    ".tsv",
    ".jsonl",
    ".md",
    ".html",
    ".png",
    ".jpg",
    ".svg",
    ".gif",
    ".yaml",
    ".yml",
    ".toml",
    ".py",
    ".lock",
    "config.json",
    "results.json",
];
/// Beginnings of logs, settings and tokenizers.
const SIDE_BEGINNINGS: [&str; 15] = [
    "events.out.",
    "log.",
    "log_",
    "log-",
    "logs.",
    "stdout",
    "stderr",
    "metrics.",
    "args.",
    "hparams.",
    "tokenizer",
    "vocab.",
    "merges.",
    "special_tokens",
    ".nfs",
];
/// Folders that have only logs.
const SIDE_FOLDERS: [&str; 4] = ["wandb", "tensorboard", ".git", "__pycache__"];

/// Endings of files with tensors.
const WEIGHTS_ENDINGS: [&str; 7] =
    [".pt", ".pth", ".pth.tar", ".ckpt", ".safetensors", ".distcp", ".bin"];
/// Words in the names of folders that have one checkpoint.
const STEP_WORDS: [&str; 5] = ["step", "epoch", "iter", "checkpoint", "ckpt"];

/// Words in the names of models that a program makes beside its training state.
const BYPRODUCT_WORDS: [&str; 4] = ["best", "final", "ema", "swa"];
/// Words in the names of files with a training state, beside `STEP_WORDS`.
const STATE_WORDS: [&str; 4] = ["last", "latest", "snapshot", "state"];
/// A number behind one of these words counts steps. Behind others, it may be a rank.
const COUNTER_WORDS: [&str; 3] = ["step", "epoch", "iter"];

/// Returns the last part of a path.
pub fn name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

/// Returns the folder that contains a path. The checkpoint folder itself has none.
pub fn parent(path: &str) -> Option<&str> {
    let above = path.rsplit_once('/').map_or("", |(above, _)| above);
    (!path.is_empty()).then_some(above)
}

/// Returns the folders above a path, the nearest first.
pub fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(parent(path), |above| parent(above))
}

/// Returns the path of a name in a folder.
pub fn join(folder: &str, name: &str) -> String {
    if folder.is_empty() { name.to_owned() } else { format!("{folder}/{name}") }
}

/// Returns the items of all paths below `folder`, without that of the folder itself.
pub fn below<'a, T>(
    items: &'a BTreeMap<String, T>,
    folder: &str,
) -> impl Iterator<Item = (&'a String, &'a T)> + use<'a, T> {
    let prefix = join(folder, "");
    let from_prefix = items.range(prefix.clone()..);
    let inside = from_prefix.take_while(move |(path, _)| path.starts_with(&prefix));
    inside.filter(|(path, _)| !path.is_empty())
}

/// Returns the items of `top` and of all paths below it.
pub fn tree<'a, T>(
    items: &'a BTreeMap<String, T>,
    top: &str,
) -> impl Iterator<Item = (&'a String, &'a T)> + use<'a, T> {
    items.get_key_value(top).into_iter().chain(below(items, top))
}

/// Returns a path for a message.
pub fn shown(path: &str) -> &str {
    if path.is_empty() { "." } else { path }
}

/// Whether a path is a log, a plot or a setting. Such a file travels with a snapshot, but it never
/// causes or delays one.
pub fn is_side_file(path: &str) -> bool {
    !has_weights(path) && has_side_name(path)
}

/// Whether the name says that a file has tensors.
pub(super) fn has_weights(path: &str) -> bool {
    WEIGHTS_ENDINGS.iter().any(|ending| path.ends_with(ending))
}

/// Whether the name says which step of a training it has: `step-500` or `500`, but not `run-7`.
pub(super) fn names_step(path: &str) -> bool {
    let name = name(path).to_lowercase();
    let is_number = name.bytes().all(|byte| byte.is_ascii_digit());
    is_numbered(path) && (is_number || STEP_WORDS.iter().any(|word| name.contains(word)))
}

/// Whether a part of the path has one of these words, as `model_best.pt` has `best`.
pub(super) fn has_word(path: &str, words: &[&str]) -> bool {
    let mut found = path.split(|letter: char| !letter.is_ascii_alphabetic());
    found.any(|own| words.iter().any(|word| own.eq_ignore_ascii_case(word)))
}

/// Whether the path names a model from which a program hardly resumes, such as `best.pt`.
pub(super) fn is_byproduct(path: &str) -> bool {
    has_word(path, &BYPRODUCT_WORDS)
}

/// Whether the name says that a file has a training state: `last.pt`, but not `model.pt`.
pub(super) fn names_state(path: &str) -> bool {
    let stem = name(path).split('.').next().unwrap_or_default();
    has_word(stem, &STATE_WORDS) || has_word(stem, &STEP_WORDS)
}

/// Whether the only number in the name counts steps: `epoch_3.pt`, but not `ckpt_3.pt`.
pub(super) fn counts_steps(path: &str) -> bool {
    let series = series(&name(path).to_lowercase());
    let Some((before, after)) = series.split_once('#') else { return false };
    let before = before.trim_end_matches(['_', '-', '=']);
    after.matches('#').count() == 1 && COUNTER_WORDS.iter().any(|word| before.ends_with(word))
}

fn has_side_name(path: &str) -> bool {
    let name = name(path);
    name == "log"
        || name.ends_with("log.txt")
        || SIDE_ENDINGS.iter().any(|ending| name.ends_with(ending))
        || SIDE_BEGINNINGS.iter().any(|beginning| name.starts_with(beginning))
        || path.split('/').any(|part| SIDE_FOLDERS.contains(&part))
}

/// Whether the name has a number, as `step-500` has.
pub(super) fn is_numbered(path: &str) -> bool {
    name(path).contains(|letter: char| letter.is_ascii_digit())
}

/// Returns the key of a numbered series. `step-5` and `step-10` in one folder have the same key.
pub(super) fn series(path: &str) -> String {
    let words: Vec<&str> = name(path).split(|letter: char| letter.is_ascii_digit()).collect();
    let words: Vec<&str> = words.into_iter().filter(|word| !word.is_empty()).collect();
    let number = if is_numbered(path) { "#" } else { "" };
    join(parent(path).unwrap_or_default(), &format!("{}{number}", words.join("#")))
}

//! What the names in a checkpoint folder say.

use raftgrid_trees::paths::{join, name, parent, upwards};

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
/// A number behind one of these words counts steps.
const COUNTER_WORDS: [&str; 7] = ["step", "steps", "epoch", "epochs", "iter", "iters", "iteration"];
/// A number behind one of these words counts the steps of a folder. In a file, it may be a rank.
const CHECKPOINT_WORDS: [&str; 2] = ["checkpoint", "ckpt"];
/// A number behind one of these words names a process or a machine.
const RANK_WORDS: [&str; 7] = ["rank", "shard", "node", "worker", "process", "gpu", "host"];
/// Words in the names of models that a program makes beside its training state.
const BYPRODUCT_WORDS: [&str; 5] = ["best", "final", "ema", "swa", "export"];
/// Words in the names of files with a training state, beside those that count steps.
const STATE_WORDS: [&str; 4] = ["last", "latest", "snapshot", "state"];
/// Words in the names of folders that a program renames when it has filled them.
const STAGING_WORDS: [&str; 6] = ["tmp", "temp", "new", "partial", "incomplete", "staging"];

/// Whether a path is a log, a plot or a setting. Such a file travels with a snapshot, but it never
/// causes or delays one.
pub fn is_side_file(path: &str) -> bool {
    !has_weights(path) && has_side_name(path)
}

/// Whether a side file may be large, and yet needed to resume.
pub(super) fn has_settings(path: &str) -> bool {
    let name = name(path);
    ["tokenizer", "vocab.", "merges."].iter().any(|beginning| name.starts_with(beginning))
}

fn has_side_name(path: &str) -> bool {
    let name = name(path);
    name == "log"
        || name.ends_with("log.txt")
        || SIDE_ENDINGS.iter().any(|ending| name.ends_with(ending))
        || SIDE_BEGINNINGS.iter().any(|beginning| name.starts_with(beginning))
        || path.split('/').any(|part| SIDE_FOLDERS.contains(&part))
}

/// Whether the name says that a file has tensors.
pub(super) fn has_weights(path: &str) -> bool {
    WEIGHTS_ENDINGS.iter().any(|ending| path.ends_with(ending))
}

/// Whether the name says that a file has a model and nothing else, as `save_pretrained` writes it.
pub(super) fn has_bare_weights(path: &str) -> bool {
    let name = name(path);
    let is_model = name.ends_with(".safetensors") || name.starts_with("pytorch_model");
    is_model && !names_state(path) && !name.contains("optim")
}

/// Whether a part of the path has one of these words, as `model_best.pt` has `best`.
pub(super) fn has_word(path: &str, words: &[&str]) -> bool {
    let mut found = path.split(|letter: char| !letter.is_ascii_alphabetic());
    found.any(|own| is_one_of(own, words))
}

fn is_one_of(own: &str, words: &[&str]) -> bool {
    words.iter().any(|word| own.eq_ignore_ascii_case(word))
}

/// Whether the path names a model from which a program hardly resumes, such as `best.pt`.
pub(super) fn is_byproduct(path: &str) -> bool {
    has_word(path, &BYPRODUCT_WORDS)
}

/// Whether the name says that it has a training state: `last.pt`, but not `model.pt`.
pub(super) fn names_state(path: &str) -> bool {
    let stem = name(path).split('.').next().unwrap_or_default();
    [&STATE_WORDS[..], &COUNTER_WORDS, &CHECKPOINT_WORDS].iter().any(|words| has_word(stem, words))
}

/// Whether a program may fill this folder, and then rename it.
pub(super) fn may_be_staging(folder: &str) -> bool {
    has_word(name(folder), &STAGING_WORDS)
}

/// Whether the path is in a folder such as `tmp` or `step-5.tmp`.
pub(super) fn is_temporary(path: &str) -> bool {
    parent(path).is_some_and(|folder| has_word(folder, &["tmp", "temp"]))
}

/// Whether the name has a number that isn't a rank, as `step-500` and `run-7` have.
pub(super) fn is_numbered(path: &str) -> bool {
    numbers(name(path)).any(|number| !is_one_of(number.word, &RANK_WORDS))
}

/// Whether the name of a folder says which step it has: `step-500` or `500`, but not `run-7`.
pub(super) fn names_step(folder: &str) -> bool {
    let name = name(folder).to_lowercase();
    let is_number = name.bytes().all(|byte| byte.is_ascii_digit());
    let has_word = COUNTER_WORDS.iter().chain(&CHECKPOINT_WORDS).any(|word| name.contains(word));
    is_numbered(folder) && (is_number || has_word)
}

/// Returns the numbers that certainly count steps: 3 and 70 in `epoch=3-step=70-loss=2.ckpt`.
pub(super) fn steps(path: &str) -> Vec<u64> {
    let counters = numbers(name(path)).filter(|number| is_one_of(number.word, &COUNTER_WORDS));
    counters.map(|number| number.value()).collect()
}

/// Whether any part of the path has such numbers.
pub(super) fn has_steps(path: &str) -> bool {
    upwards(path).any(|part| !steps(part).is_empty())
}

/// Returns all numbers in the name, except ranks.
pub(super) fn counters(path: &str) -> Vec<u64> {
    let others = numbers(name(path)).filter(|number| !is_one_of(number.word, &RANK_WORDS));
    others.map(|number| number.value()).collect()
}

/// Returns the key of a numbered series. `step-5` and `step-10` in one folder have the same key.
pub(super) fn series(path: &str) -> String {
    join(parent(path).unwrap_or_default(), &masked(name(path), |_| true))
}

/// Returns the path of a file without its steps. A rank writes the same shapes in each save.
pub(super) fn shape(path: &str) -> String {
    let file = masked(name(path), |word| is_one_of(word, &COUNTER_WORDS));
    join(&masked(parent(path).unwrap_or_default(), counts_folders), &file)
}

/// Returns the path of a file without its steps and ranks. The ranks' shards have the same family.
pub(super) fn family(path: &str) -> String {
    let is_masked = |word: &str| counts_folders(word) || is_one_of(word, &RANK_WORDS);
    join(&masked(parent(path).unwrap_or_default(), is_masked), &masked(name(path), |_| true))
}

/// Whether the path is in a checkpoint that has its step in its name.
pub(super) fn is_in_step(path: &str) -> bool {
    !steps(path).is_empty() || upwards(path).skip(1).any(names_step)
}

fn counts_folders(word: &str) -> bool {
    is_one_of(word, &COUNTER_WORDS) || is_one_of(word, &CHECKPOINT_WORDS)
}

/// Digits in a text.
struct Number<'a> {
    /// All text since the number before it.
    before: &'a str,
    /// The last word of that text.
    word: &'a str,
    digits: &'a str,
}

impl Number<'_> {
    fn value(&self) -> u64 {
        self.digits.parse().unwrap_or(u64::MAX)
    }
}

fn numbers(mut rest: &str) -> impl Iterator<Item = Number<'_>> {
    std::iter::from_fn(move || {
        let (before, from_digits) = rest.split_at(rest.find(|it: char| it.is_ascii_digit())?);
        let end = from_digits.find(|it: char| !it.is_ascii_digit()).unwrap_or(from_digits.len());
        let (digits, after) = from_digits.split_at(end);
        rest = after;
        let words = before.trim_end_matches(['_', '-', '=', '.']);
        let word = words.rsplit(|it: char| !it.is_ascii_alphabetic()).next().unwrap_or_default();
        Some(Number { before, word, digits })
    })
}

/// Replaces the numbers behind some words with `#`.
fn masked(text: &str, is_masked: impl Fn(&str) -> bool) -> String {
    let mut result = String::with_capacity(text.len());
    let mut done = 0;
    for Number { before, word, digits } in numbers(text) {
        result.push_str(before);
        result.push_str(if is_masked(word) { "#" } else { digits });
        done += before.len() + digits.len();
    }
    result + &text[done..]
}

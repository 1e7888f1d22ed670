//! Says what a resume has changed.

use raftgrid_proto::v1::{JobSpec, Task};
use raftgrid_terminal::output::json_or_text;
use serde_json::Value;

/// Returns the lines about the command, the inputs and the code.
pub(super) fn differences(old: &JobSpec, new: &JobSpec) -> Vec<String> {
    let [before, after] =
        [old, new].map(|it| json_or_text(&String::from_utf8_lossy(&it.task_data)));
    let mut lines = Vec::new();
    let [old_words, new_words] = [&before, &after].map(words);
    if old_words != new_words {
        lines.push(format!("the command was: {}", joined(&old_words)));
        lines.push(format!("the command is:  {}", joined(&new_words)));
        let mut dropped = old_words;
        dropped.retain(|word| {
            word.starts_with('-') && !new_words.iter().any(|it| is_same_flag(it, word))
        });
        if !dropped.is_empty() {
            let dropped = joined(&dropped);
            lines.push(format!("it no longer has {dropped}; --add would have kept the arguments"));
        }
    }
    for (file, artifact) in after["inputs"].as_object().into_iter().flatten() {
        match &before["inputs"][file] {
            Value::Null => lines.push(format!("the input {file} is new: {artifact}")),
            old if old != artifact => {
                lines.push(format!("the input {file} was {old}, and is {artifact}"))
            }
            _ => {}
        }
    }
    if old.bundle_digest != new.bundle_digest {
        lines.push("the code is new".to_owned());
    }
    lines
}

fn words(data: &Value) -> Vec<&str> {
    let lists = ["argv", "args"].into_iter().filter_map(|key| data[key].as_array()).flatten();
    std::iter::once(&data["script"]).chain(lists).filter_map(Value::as_str).collect()
}

fn is_same_flag(one: &str, other: &str) -> bool {
    one.split('=').next() == other.split('=').next()
}

fn joined(words: &[&str]) -> String {
    shlex::try_join(words.iter().copied()).unwrap_or_else(|_| words.join(" "))
}

/// Names the steps of a pipeline that a resume has replaced.
pub(super) fn steps(before: &[Task], after: &[Task]) -> String {
    let is_kept = |step: &&Task| before.iter().any(|it| it == *step);
    let names =
        after.iter().filter(|it| !is_kept(it)).filter_map(|it| it.task_id.rsplit('/').next());
    format!("these steps run again: {}", Vec::from_iter(names).join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_shows_both_commands_and_the_flags_that_are_gone() {
        let spec = |args: &str| JobSpec {
            task_data: format!(r#"{{"script":"a.py","args":{args}}}"#).into_bytes(),
            ..JobSpec::default()
        };
        let old = spec(r#"["--data","my rows","--lr","1"]"#);
        assert_eq!(differences(&old, &old), [""; 0]);
        let expected = [
            "the command was: a.py --data 'my rows' --lr 1",
            "the command is:  a.py --lr 2",
            "it no longer has --data; --add would have kept the arguments",
        ];
        assert_eq!(differences(&old, &spec(r#"["--lr","2"]"#)), expected);
    }
}

//! Job files with their settings and files of packages, as a replica reads them for a client.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use raftgrid_job_files::{SentFiles, parse_with};

use crate::Choices;

/// A quarter of the stack of a replica's thread.
const STACK_BYTES: usize = 512 << 10;
const KEYS: [&str; 7] = [
    "python.config",
    "python.config.a",
    "python.args",
    "task.env.A",
    "task.require",
    "task.run_timeout",
    "sweep.a",
];
const VALUES: [&str; 8] =
    ["1", "3.10", "'1h30m'", "12:00:00", "False", "['cuda>=12.10']", "['arch!=arm64|x']", "{}"];

pub(crate) fn read(choices: &mut Choices<'_>) -> bool {
    let text = format!("type = 'python'\npython.script = 'a.py'\n{}", line(choices));
    let settings = Vec::from_iter(choices.one_in(2).then(|| line(choices)));
    let mut texts = BTreeMap::new();
    for name in ["/job/pyproject.toml", "/job/uv.lock"] {
        texts.extend(choices.one_in(3).then(|| (PathBuf::from(name), line(choices))));
    }
    let read = move || {
        let files = SentFiles::new(texts);
        let job = parse_with(&files, &text, Path::new("/job"), &settings);
        job.and_then(|job| job.check_packages(&files)).is_ok()
    };
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(read);
    thread.expect("a thread starts").join().expect("the reader doesn't panic")
}

/// Returns `KEY=VALUE`. Dotted keys and brackets multiply the depth of the value.
fn line(choices: &mut Choices<'_>) -> String {
    let dots = ".a".repeat(choices.pick(&[0, 1, 7, 40, 78]));
    let levels = choices.pick(&[0, 0, 1, 8, 39, 79]);
    let (open, close) = choices.pick(&[("{a.=", "}"), ("[{b=1,a.=\n", "}]"), ("[", "]")]);
    let open = open.replace('.', &dots).repeat(levels);
    let key = choices.text(&KEYS);
    let value = choices.text(&VALUES);
    let mut bytes = format!("{key}={open}{value}{}", close.repeat(levels)).into_bytes();
    choices.damage(&mut bytes);
    String::from_utf8_lossy(&bytes).into_owned()
}

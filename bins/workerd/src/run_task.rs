//! `workerd run-task`: the program through which a worker starts its tasks. It is internal, not a
//! command for users. `USAGE` has its syntax.

use std::path::Path;

use raftgrid_worker::process::confinement::Confinement;
use raftgrid_worker::process::orphans::Tag;
use raftgrid_worker::process::reaper::run_reaper;
use raftgrid_worker::process::shim::{RunTask, run_task};

/// First argument that selects this command.
pub(crate) const COMMAND: &str = "run-task";

const USAGE: &str = "usage: workerd run-task --parent PID --tag TAG [--cgroup DIR] [--user U:G] \
    [--sandbox METHOD ROLE [(--hide | --read | --write) PATH]...] \
    (exec -- PROGRAM [ARGUMENTS] | matmul N SEED)
       workerd run-task reaper GENERATION FOLDER
       workerd run-task gpus";

/// Runs in the child process with the arguments after `run-task`. Returns its exit code, unless it
/// became another program.
pub(crate) fn run(words: &[String]) -> i32 {
    if let [reaper, generation, folder] = words
        && reaper == "reaper"
        && let Ok(generation) = generation.parse()
    {
        return run_reaper(Path::new(folder), generation);
    }
    if words == ["gpus"] {
        return raftgrid_worker::print_survey();
    }
    match parse(words) {
        Some((parent, tag, confinement, what)) => run_task(parent, tag, &confinement, &what),
        None => {
            eprintln!("{USAGE}");
            raftgrid_proto::exit_code::USAGE
        }
    }
}

fn parse(words: &[String]) -> Option<(u32, Tag, Confinement, RunTask)> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let ["--parent", parent, "--tag", tag, rest @ ..] = words.as_slice() else { return None };
    let (confinement, rest) = Confinement::parse(rest)?;
    let what = match rest {
        ["exec", "--", argv @ ..] if !argv.is_empty() => {
            RunTask::Exec(argv.iter().map(|word| (*word).to_owned()).collect())
        }
        ["matmul", n, seed] => RunTask::Matmul { n: n.parse().ok()?, seed: seed.parse().ok()? },
        _ => return None,
    };
    Some((parent.parse().ok()?, Tag::parse(tag)?, confinement, what))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Option<(u32, RunTask)> {
        let (parent, tag, confinement, what) =
            parse(&text.split(' ').map(str::to_owned).collect::<Vec<_>>())?;
        assert_eq!(
            (tag, confinement),
            (Tag::parse("5").expect("a number"), Confinement::default())
        );
        Some((parent, what))
    }

    #[test]
    fn all_forms_are_parsed_and_the_task_s_own_flags_are_kept() {
        let argv = ["python3", "--parent", "7"].map(str::to_owned).to_vec();
        assert_eq!(
            parsed("--parent 4 --tag 5 exec -- python3 --parent 7"),
            Some((4, RunTask::Exec(argv)))
        );
        assert_eq!(
            parsed("--parent 4 --tag 5 matmul 64 7"),
            Some((4, RunTask::Matmul { n: 64, seed: 7 }))
        );
        let limited = parse(
            &"--parent 4 --tag 5 --user 1:4 exec -- x --user 9"
                .split(' ')
                .map(str::to_owned)
                .collect::<Vec<_>>(),
        );
        let (_, _, confinement, what) = limited.expect("well formed");
        assert_eq!(confinement.user, Some((1, 4)));
        assert_eq!(what, RunTask::Exec(["x", "--user", "9"].map(str::to_owned).to_vec()));
        assert_eq!(parsed("--parent 4 --tag 5 exec --"), None);
        assert_eq!(parsed("--parent 4 matmul 64 7"), None);
    }
}

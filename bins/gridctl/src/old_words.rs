//! Old command lines that clap's aliases can't express: commands that moved to another noun, and
//! flags that became arguments.
//!
//! Old names of other verbs and flags are aliases, which are declared with the new names.

/// Global options that take a value, as they may stand before a noun or a verb.
const GLOBAL: &[&str] = &["--access", "--endpoints", "--output", "-o", "--timeout", "--dir"];

/// Rewrites an old command line to today's. Other lines are returned unchanged. `words` begins with
/// the name of the program.
pub(crate) fn modern(words: &[String]) -> Vec<String> {
    rewritten(words).unwrap_or_else(|| words.to_vec())
}

fn rewritten(words: &[String]) -> Option<Vec<String>> {
    let noun = next_command(words, 1)?;
    let verb = next_command(words, noun + 1)?;
    let end = words.iter().position(|word| word == "--").unwrap_or(words.len());
    let mut args = words[verb + 1..end].to_vec();
    let command = match (words[noun].as_str(), words[verb].replace('_', "-").as_str()) {
        ("cluster", "members" | "get-configuration") => "member list",
        ("cluster", "add-learner" | "add-nonvoter") => "member add",
        ("cluster", "add-voter") => "member promote",
        ("cluster", "demote-voter") => "member demote",
        ("cluster", "remove" | "remove-server") => "member remove",
        ("cluster", "replace" | "replace-server") => "member replace",
        ("cluster", "stats") => "debug stats",
        ("cluster", "verify-leader") => "debug verify-leader",
        ("cluster", "barrier") => "debug barrier",
        ("cluster", "set-time") => "debug set-time",
        ("node", "maintenance") => match args.iter().position(|word| word == "--off") {
            Some(off) => {
                args.remove(off);
                "node uncordon"
            }
            None => "node drain",
        },
        ("kv", "cas") => {
            // KEY REVISION VALUE
            let key = next_command(&args, 0)?;
            let revision = args.remove(next_command(&args, key + 1)?);
            args.extend(["--if-revision".to_owned(), revision]);
            "kv put"
        }
        ("artifact", "push") => {
            let name = take(&mut args, "--name");
            args.extend(name);
            match take(&mut args, "--from") {
                Some(artifact) => {
                    args.insert(0, artifact);
                    "artifact tag"
                }
                None => "artifact push",
            }
        }
        ("artifact", "get") => {
            args = files(args);
            "artifact get"
        }
        ("job", "plot") => {
            args = files(args);
            "job plot"
        }
        ("task", "submit") => {
            cores(&mut args);
            "task submit"
        }
        ("queue", "put") => {
            cores(&mut args);
            "queue put"
        }
        _ => return None,
    };
    let mut line = vec![words[0].clone()];
    line.extend(command.split(' ').map(str::to_owned));
    line.extend_from_slice(&words[1..noun]);
    line.extend_from_slice(&words[noun + 1..verb]);
    line.extend(args);
    line.extend_from_slice(&words[end..]);
    Some(line)
}

/// The next word from `start` on that is neither an option nor the value of a global one.
fn next_command(words: &[String], start: usize) -> Option<usize> {
    let mut at = start;
    loop {
        match words.get(at)?.as_str() {
            "--" => return None,
            option if GLOBAL.contains(&option) => at += 2,
            option if option.starts_with('-') => at += 1,
            _ => return Some(at),
        }
    }
}

/// Removes `--option VALUE` or `--option=VALUE`. Returns the value.
fn take(args: &mut Vec<String>, option: &str) -> Option<String> {
    let at = args.iter().position(|word| word.split('=').next() == Some(option))?;
    if let Some((_, value)) = args[at].split_once('=') {
        let value = value.to_owned();
        args.remove(at);
        return Some(value);
    }
    // Without a value, the option stays for clap to refuse.
    args.get(at + 1)?;
    args.remove(at);
    Some(args.remove(at))
}

/// `-o FILE` as `--file FILE`. `-o json` and `-o table` say the form of the output.
fn files(args: Vec<String>) -> Vec<String> {
    let mut modern = Vec::new();
    let mut args = args.into_iter();
    while let Some(word) = args.next() {
        if !word.starts_with("-o") {
            modern.push(word);
            continue;
        }
        let value = match &word[2..] {
            "" => args.next(),
            value => Some(value.trim_start_matches('=').to_owned()),
        };
        let is_file = value.as_deref().is_some_and(|value| !["json", "table"].contains(&value));
        modern.push(if is_file { "--file" } else { "-o" }.to_owned());
        modern.extend(value);
    }
    modern
}

/// `--cpu-milli 500` as `--cpus 0.5`.
fn cores(args: &mut Vec<String>) {
    if let Some(value) = take(args, "--cpu-milli") {
        let cores = match value.parse::<u32>() {
            Ok(milli) => (f64::from(milli) / 1_000.0).to_string(),
            Err(_) => value,
        };
        args.extend(["--cpus".to_owned(), cores]);
    }
}

#[cfg(test)]
mod tests {
    use raftgrid_config::usage::Parsed;

    /// Old command lines, and the same commands in today's words.
    const LINES: &[(&str, &str)] = &[
        ("dev up --peers 3 --workers 3 --detach --dir .demo", "dev up --replicas 3 --workers 3 -d"),
        ("dev up --workers 2 --slots 1 --python python3", "dev up --python python3 --slots 1 --workers 2"),
        ("--dir D dev kill leader", "dev kill leader"),
        (
            "train a.py --name n --shards 6 --workers 3 --rounds 60 --watch -- --lr 0.1",
            "train a.py --name n --shards 6 --trainers 3 --rounds 60 --watch -- --lr 0.1",
        ),
        (
            "train a.py --name n --shards 4 --endpoints a:1 --workers 2 --rounds 20 --quorum 3 --min-contributions 2 --round-deadline 1500ms \
             --extensions 3 --mode bounded --staleness 2 --verify 0 --",
            "train a.py --name n --shards 4 --trainers 2 --rounds 20 --quorum 3 --min-contributions 2 --round-deadline 1.5s --extensions 3 \
             --mode bounded --staleness 2 --verify 0",
        ),
        ("job list --output json", "job ls -o json"),
        ("job get digits", "job describe digits"),
        ("job plot digits -o loss.svg", "job plot digits -f loss.svg"),
        ("job plot digits --out loss.svg --metric loss", "job plot digits --metric loss --file loss.svg"),
        ("schedule put a.toml --name n --set a=b", "schedule apply a.toml --name n --set a=b"),
        ("schedule list", "schedule ls"),
        ("schedule get nightly", "schedule describe nightly"),
        ("task list --status running --job j --queue q --limit 5", "task ls --status running --job j --queue q --limit 5"),
        ("task get t", "task describe t"),
        ("task why t", "task describe t"),
        ("task logs t --follow", "task logs -f t"),
        (
            "task submit --type command --data {} --id t --cpu-milli 500 --memory-bytes 1048576 --gpus 2 --task-slots 9 --fail-fast",
            "task submit --type command --data {} --id t --cpus 0.5 --memory 1MiB --gpus 2 --slots 9 --fail-fast",
        ),
        ("task submit --type command --data {} --memory-limit 1024 --wait", "task submit --type command --data {} --memory 1KiB --wait"),
        ("node list", "node ls"),
        ("node maintenance w --for 30m", "node drain w --for 30m"),
        ("node maintenance w", "node drain w"),
        ("node maintenance w --off", "node uncordon w"),
        ("queue list", "queue ls"),
        ("queue put q --weight 2 --cpu-milli 4000 --memory-bytes 5 --gpus 1 --slots 2", "queue put q --weight 2 --cpus 4 --memory 5 --gpus 1 --slots 2"),
        ("kv del k", "kv rm k"),
        ("kv cas k 3 mine --endpoints a:1", "kv put k mine --if-revision 3"),
        ("--endpoints a:1 kv --output json cas k 0 @-", "kv put k @- --if-revision 0"),
        ("cluster members", "member list"),
        ("cluster get_configuration", "member list"),
        ("cluster get-configuration", "member list"),
        ("cluster add-learner 4 --raft-address a:1 --client-address a:2", "member add 4 --raft-address a:1 --client-address a:2"),
        ("cluster add_learner 4", "member add 4"),
        ("cluster add_nonvoter 4", "member add 4"),
        ("cluster add-voter 4", "member promote 4"),
        ("cluster add_voter 4", "member promote 4"),
        ("cluster demote_voter 4", "member demote 4"),
        ("cluster remove 4", "member remove 4"),
        ("cluster remove_server 4", "member remove 4"),
        ("cluster remove-server 4 --force-losing-data", "member remove 4 --force-losing-data"),
        ("cluster replace-server 1 4 --raft-address a:1", "member replace 1 4 --raft-address a:1"),
        ("cluster replace 1 4", "member replace 1 4"),
        ("cluster state", "cluster status"),
        ("cluster leadership_transfer", "cluster move-leader"),
        ("cluster leadership-transfer 2", "cluster move-leader 2"),
        ("cluster leadership_transfer_to_server 2", "cluster move-leader 2"),
        ("cluster stats", "debug stats"),
        ("cluster verify_leader", "debug verify-leader"),
        ("cluster barrier", "debug barrier"),
        ("cluster set-time --unix-ms 5 --output json", "debug set-time --unix-ms 5"),
        ("artifact push f --name data/set", "artifact push f data/set"),
        ("artifact push --from net@1 best --keep 2", "artifact tag net@1 best --keep 2"),
        ("artifact push --from=net@1 --name=best", "artifact tag net@1 best"),
        ("artifact get net -o f --endpoints a:1", "artifact get net -f f"),
        ("artifact get net -o json -of", "artifact get net -f f -o json"),
        ("artifact get net --to f", "artifact get net --file f"),
        ("demo --script a.py --rounds 6 --python python3", "demo --python python3 --rounds 6 --script a.py"),
        ("sim --seed 1 --seeds 500 --nodes 3 --tasks 3000 --trace", "sim --trace --seeds 500 --nodes 3 --tasks 3000"),
    ];

    /// Old lines that still are today's.
    const UNCHANGED: &[&str] = &[
        "dev status",
        "dev restart worker-1",
        "dev down",
        "job submit a.toml --name n --set train.trainers=2 --wait --timeout 5s",
        "job submit --name hello --type command -- echo hello",
        "job submit --name million --type command --array 1000000 -- true",
        "job watch n",
        "job wait n --timeout 10m",
        "job retry n",
        "job resume n",
        "job cancel n",
        "job audit n --contributions --recompute --acks a --acks b --output json",
        "schedule pause s",
        "schedule resume s",
        "schedule trigger s",
        "schedule rm s",
        "task submit --type command --data {} --queue q --priority 90 --preemptible --require region=mars|moon --gang 4",
        "task cancel t",
        "task retry t",
        "task suspend t",
        "task resume t",
        "task requeue t",
        "task priority t 5",
        "node drain w",
        "node cordon w",
        "node uncordon w",
        "queue put q --weight 2 --max-running 1 --default-priority 5",
        "queue rm q",
        "kv put k v --job j",
        "kv get k",
        "kv watch k",
        "kv ls",
        "kv ls a/",
        "cluster status",
        "cluster leader",
        "cluster snapshot",
        "cluster backup b.tar",
        "cluster restore b.tar --into d --cluster-name c --peers 1=a:1/a:2",
        "cluster recover --data-dir d --node-id 3 --yes",
        "cluster certs --nodes 1,2,3 --cluster-name c --days 5 --dir d",
        "artifact push f net --keep 1",
        "artifact get net f",
        "artifact ls",
        "artifact ls net",
        "artifact ls --usage",
        "artifact rm net best --all",
        "artifact verify net",
    ];

    /// The command that a line means, as its debug text.
    fn command(line: &str) -> String {
        let words: Vec<String> = std::iter::once("gridctl").chain(line.split_whitespace()).map(str::to_owned).collect();
        match crate::cli::parse(&words) {
            Ok(Parsed::Run(cli)) => format!("{:?}", cli.command),
            Ok(Parsed::Text(text)) => panic!("{line} is no command: {text}"),
            Err(failure) => panic!("{line}: {failure}"),
        }
    }

    #[test]
    fn old_lines_mean_what_they_meant() {
        for (old, new) in LINES {
            assert_eq!(command(old), command(new), "{old}");
        }
        for line in UNCHANGED {
            // Such as `Job(Submit(`.
            let noun_and_verb = line.split(' ').take(2).collect::<Vec<_>>().join("(");
            assert!(command(line).to_lowercase().starts_with(&noun_and_verb), "{line}");
        }
    }

    #[test]
    fn words_of_a_program_are_left_alone() {
        let line = "gridctl task run --cpus 1 -- gridctl artifact get net -o f";
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        assert_eq!(super::modern(&words), words);
    }
}

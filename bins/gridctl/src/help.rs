//! The text of `gridctl --help`. clap can't put commands into groups.

use structopt::clap::App;

const GROUPS: &[(&str, &[&str])] = &[
    ("EVERY DAY", &["train", "torchrun", "status", "logs", "ls", "cancel", "dashboard"]),
    ("START A CLUSTER", &["up", "join", "down", "dev", "demo"]),
    ("WORK AND DATA", &["job", "task", "flower", "schedule", "artifact", "secret", "kv"]),
    ("MACHINES", &["node", "member", "cluster", "queue", "usage", "debug"]),
    ("USERS", &["login", "logout", "whoami", "user", "group", "token", "completions"]),
];

/// Replaces the list of commands in clap's help of `app`, and moves the options to the end. Any
/// other text stays as it is.
pub(crate) fn grouped(app: &App<'_, '_>, text: String) -> String {
    let is_of_app = app.p.meta.about.is_some_and(|about| text.starts_with(about));
    let parts = text.split_once("SUBCOMMANDS:").and_then(|(it, _)| it.split_once("OPTIONS:"));
    let Some((head, options)) = parts.filter(|_| is_of_app) else { return text };
    let about = |name: &str| {
        let command = app.p.subcommands.iter().find(|command| command.p.meta.name == name);
        command.and_then(|it| it.p.meta.about).unwrap_or_default()
    };
    let mut help = head.to_owned();
    for (title, names) in GROUPS {
        help += &format!("{title}:\n");
        help.extend(names.iter().map(|name| format!("    {name:13}{}\n", about(name))));
        help += "\n";
    }
    format!("{help}OPTIONS:{}", options.trim_end())
}

#[cfg(test)]
mod tests {
    use structopt::StructOpt;
    use structopt::clap::AppSettings;

    use super::*;

    #[test]
    fn each_command_is_in_one_group() {
        let app = crate::cli::Cli::clap();
        let shown = app.p.subcommands.iter().filter(|it| !it.p.is_set(AppSettings::Hidden));
        let names: Vec<&str> = shown.map(|command| command.p.meta.name.as_str()).collect();
        let grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        assert_eq!(grouped, names);
    }
}

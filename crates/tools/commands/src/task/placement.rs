//! The flags that say where a task runs, which resources it needs, and when it runs.

use raftgrid_job_files::constraints;
use raftgrid_proto::v1::{GangSpec, Label, TaskSpec};
use raftgrid_terminal::failure::{Failure, Result};
use structopt::StructOpt;

use super::resources::Resources;

// Flattened into commands; see `Global`.
#[derive(Clone, Debug, Default, StructOpt)]
pub struct Placement {
    #[structopt(flatten)]
    pub resources: Resources,
    /// Queue of the task [default: a queue without limits]
    #[structopt(long, value_name = "NAME")]
    pub queue: Option<String>,
    /// Priority, 0 to 100; higher ones run first [default: that of the queue]
    #[structopt(long, value_name = "N")]
    pub priority: Option<i32>,
    /// Run only on matching nodes, such as region=eu, zone=a|b or gpus>=2; repeatable
    #[structopt(long, value_name = "CONSTRAINT", number_of_values = 1)]
    pub require: Vec<String>,
    /// Prefer matching nodes; repeatable
    #[structopt(long, value_name = "CONSTRAINT", number_of_values = 1)]
    pub prefer: Vec<String>,
    /// Spread tasks with equal labels over this attribute of nodes, such as region
    #[structopt(long, value_name = "ATTRIBUTE")]
    pub spread_over: Option<String>,
    /// Label of the task; repeatable
    #[structopt(long, value_name = "KEY=VALUE", number_of_values = 1)]
    pub label: Vec<String>,
    /// Stop and queue the task again when one that goes first needs its place
    #[structopt(long)]
    pub preemptible: bool,
    /// Refuse the task if no registered node could ever run it
    #[structopt(long)]
    pub fail_fast: bool,
}

impl Placement {
    /// Adds the flags that were given to a spec.
    pub(crate) fn put(&self, mut spec: TaskSpec) -> Result<TaskSpec> {
        spec.queue = self.queue.clone().unwrap_or(spec.queue);
        spec.priority = self.priority.unwrap_or(spec.priority);
        spec.spread_over = self.spread_over.clone().unwrap_or(spec.spread_over);
        spec.preemptible |= self.preemptible;
        self.resources.put(&mut spec);
        for text in &self.require {
            spec.mut_constraints().extend(constraints::parse("--require", text)?);
        }
        for text in &self.prefer {
            spec.mut_preferences().extend(constraints::preferences("--prefer", text)?);
        }
        for text in &self.label {
            let (key, value) = text.split_once('=').ok_or_else(|| {
                Failure::usage(
                    format!("invalid label \"{text}\" for --label (example: app=web)"),
                    "--label KEY=VALUE",
                )
            })?;
            spec.mut_labels().push(Label {
                key: key.to_owned(),
                value: value.to_owned(),
                ..Label::default()
            });
        }
        Ok(spec)
    }
}

/// Reads the size of a gang from the value of `flag`.
pub(crate) fn gang(flag: &str, text: &str) -> Result<GangSpec> {
    let number = |text: &str| {
        text.parse::<u32>().map_err(|_| {
            Failure::usage(
                format!("invalid number \"{text}\" for {flag} (example: 4)"),
                format!("{flag} 4, or {flag} 2:4"),
            )
        })
    };
    let (min, max) = text.split_once(':').unwrap_or((text, text));
    Ok(GangSpec { min_members: number(min)?, max_members: number(max)?, ..GangSpec::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gang_has_a_least_and_a_greatest_number_of_members() {
        let members =
            |text: &str| gang("--gang", text).ok().map(|gang| (gang.min_members, gang.max_members));
        assert_eq!(members("4"), Some((4, 4)));
        assert_eq!(members("2:4"), Some((2, 4)));
        assert!(gang("--gang", "four").is_err());
        assert_eq!(Placement::default().put(TaskSpec::new()).expect("no flags"), TaskSpec::new());
    }
}

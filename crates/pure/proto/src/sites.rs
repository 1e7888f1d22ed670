//! Sites: the machines that can read one part of the data, such as those of a hospital.

use crate::v1::{Constraint, Task, TrainSpec};

/// The label of a node that names its site.
pub const LABEL: &str = "site";

/// Returns the site of the shard or trainer with this number, or `None` if the job has no sites.
pub fn of_index(train: &TrainSpec, index: u32) -> Option<&str> {
    Some(&train.sites[(index as usize).checked_rem(train.sites.len())?])
}

/// Returns the constraint that keeps a task at a site.
pub fn constraint(site: &str) -> Constraint {
    Constraint { key: LABEL.to_owned(), value: site.to_owned(), ..Constraint::default() }
}

/// Returns the site to which a task is tied. Its job adds that after the constraints of the user.
pub fn of_task(task: &Task) -> Option<&str> {
    task.get_spec().constraints.last().filter(|it| it.key == LABEL).map(Constraint::get_value)
}

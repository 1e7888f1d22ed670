//! `gridctl cluster doctor`: surveys the cluster and prints a line for each check.

use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::exit_on_interrupt;
use raftgrid_terminal::output::word;
use serde_json::json;

use super::checks::{self, Check, Status};
use super::survey;
use crate::context::Context;

pub(super) fn run(context: &Context) -> Result<()> {
    exit_on_interrupt();
    let (survey, _) = survey::collect(context, context.client()?)?;
    let checks = checks::judge(&survey);
    context.output.show(
        &["check", "status", "finding"],
        checks.iter().map(row).collect(),
        &json!(checks),
    );
    let failed: Vec<&str> =
        checks.iter().filter(|it| it.status == Status::Problem).map(|it| it.check).collect();
    if failed.is_empty() {
        return Ok(());
    }
    Err(Failure::new(
        format!("these checks found problems: {}", failed.join(", ")),
        "the advice of the first one",
    ))
}

fn row(check: &Check) -> Vec<String> {
    let advice =
        if check.advice.is_empty() { String::new() } else { format!("; try: {}", check.advice) };
    vec![check.check.to_owned(), word(check.status, ""), format!("{}{advice}", check.finding)]
}

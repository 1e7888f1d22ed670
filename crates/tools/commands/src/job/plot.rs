//! `gridctl job plot`: draws the metrics of a job, one panel for each.

use std::path::PathBuf;

use raftgrid_terminal::failure::{Failure, Result};
use serde_json::json;
use structopt::StructOpt;

use super::round_count::with_limit;
use crate::context::Context;
use crate::plots::{Curve, Curves, Form, PANELS_MAX, draw};

#[derive(Clone, Debug, StructOpt)]
pub struct Plot {
    /// Name of the job
    #[structopt(value_name = "NAME")]
    pub name: String,
    /// Picture to write: FILE.png or FILE.svg
    #[structopt(
        short = "f",
        long,
        parse(from_os_str),
        value_name = "FILE",
        default_value = "loss.png"
    )]
    pub file: PathBuf,
    /// Metric to draw; repeatable [default: loss, accuracy, then others, six at most]
    #[structopt(long, value_name = "NAME", number_of_values = 1)]
    pub metric: Vec<String>,
}

pub fn run(context: &Context, args: &Plot) -> Result<()> {
    let form = Form::from_path(&args.file)?;
    let client = context.client()?;
    let job = client.get_job(&args.name)?;
    let mut curves = Curves::default();
    for round in client.job_curves(&args.name)? {
        curves.add(round.get_round() + 1, round.get_metrics_json());
    }
    let chosen = chosen(&args.name, &curves, &args.metric)?;
    let train = job.get_job().get_spec().get_train();
    let committed = job.get_job().get_rounds_committed();
    let title = format!("{}, {} rounds", args.name, with_limit(committed, " of ", train.rounds));
    draw(&args.file, form, &title, &chosen)?;
    let names: Vec<&str> = chosen.iter().map(|curve| curve.metric.as_str()).collect();
    let file = args.file.display();
    let rounds = chosen.iter().map(|curve| curve.points.len()).max();
    context.output.done(
        format!("{file} shows {} of job {}", names.join(", "), args.name),
        &json!({"job": args.name, "file": args.file, "metrics": names, "points": rounds}),
    );
    Ok(())
}

/// The curves of the metrics that were asked for, else the first `PANELS_MAX` curves.
fn chosen(job: &str, curves: &Curves, asked: &[String]) -> Result<Vec<Curve>> {
    let all: Vec<&str> = curves.all().iter().map(|curve| curve.metric.as_str()).collect();
    if all.is_empty() {
        let cause = format!("job {job} has no round with metrics yet");
        return Err(Failure::new(
            cause,
            "step.push(grads, metrics={\"loss\": loss}) in the script",
        ));
    }
    if asked.len() > PANELS_MAX {
        return Err(Failure::usage(
            format!("{} metrics in one picture", asked.len()),
            format!("at most {PANELS_MAX}"),
        ));
    }
    if asked.is_empty() {
        return Ok(curves.all().iter().take(PANELS_MAX).cloned().collect());
    }
    let missing = |name| {
        Failure::new(
            format!("job {job} has no metric {name}"),
            format!("one of {}", all.join(", ")),
        )
    };
    asked.iter().map(|name| curves.get(name).cloned().ok_or_else(|| missing(name))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_there_is_named() {
        let none = chosen("digits", &Curves::default(), &[]).unwrap_err().to_string();
        assert!(none.starts_with("job digits has no round with metrics yet; try: "), "{none}");
        let mut curves = Curves::default();
        curves.add(1, r#"{"loss":2.3,"accuracy":0.1}"#);
        let other = chosen("digits", &curves, &["f1".to_owned()]).unwrap_err().to_string();
        assert!(other.contains("no metric f1") && other.contains("loss, accuracy"), "{other}");
        assert_eq!(chosen("digits", &curves, &["accuracy".to_owned()]).unwrap().len(), 1);
    }
}

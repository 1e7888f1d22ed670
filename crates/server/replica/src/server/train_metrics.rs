//! Metrics of the train jobs that haven't ended.
//!
//! Users choose the names of jobs and of their metrics. So both numbers are limited, and each
//! export replaces all series.

use std::collections::{BTreeMap, VecDeque};

use raftgrid_proto::round_times::parts;
use raftgrid_proto::task_types::TRAIN;
use raftgrid_proto::v1::{Goodput, JobPhase, JobRow, RoundTimes};
use raftgrid_state_machine::{Rows, RowsError, views};
use raftgrid_telemetry::Registry;

use crate::limits::{TRAIN_METRICS_JOBS_MAX, TRAIN_METRICS_NAMES_MAX};

#[derive(Debug, Default)]
pub(super) struct TrainMetrics {
    jobs: VecDeque<TrainJob>,
    omitted: u64,
}

#[derive(Debug)]
struct TrainJob {
    id: String,
    sequence: u64,
    rounds_committed: u64,
    rounds_planned: u64,
    faulty_nodes: Vec<String>,
    metrics_json: String,
    /// Duration of the newest committed round.
    round_ms: Option<u64>,
    times: Option<RoundTimes>,
    goodput: Option<Goodput>,
}

impl TrainMetrics {
    /// Call it for each job, oldest first. The newest jobs remain.
    pub(super) fn add(&mut self, row: &JobRow) {
        let job = row.get_job();
        let is_live = matches!(
            job.get_phase(),
            JobPhase::JOB_INIT | JobPhase::JOB_RUNNING | JobPhase::JOB_PAUSED
        );
        if !is_live || job.get_spec().get_field_type() != TRAIN {
            return;
        }
        if self.jobs.len() == TRAIN_METRICS_JOBS_MAX {
            self.jobs.pop_front();
            self.omitted += 1;
        }
        self.jobs.push_back(TrainJob {
            id: job.job_id.clone(),
            sequence: row.sequence,
            rounds_committed: job.rounds_committed,
            rounds_planned: job.get_spec().get_train().rounds,
            metrics_json: job.metrics_json.clone(),
            faulty_nodes: job.faulty_nodes.to_vec(),
            round_ms: None,
            goodput: job.goodput.clone().into_option(),
            times: job.last_round_times.clone().into_option(),
        });
    }

    /// Reads the newest committed round of each job.
    pub(super) fn read_rounds(&mut self, rows: &dyn Rows) -> Result<(), RowsError> {
        for job in &mut self.jobs {
            let Some(newest) = job.rounds_committed.checked_sub(1) else { continue };
            let round = views::round_of(rows, job.sequence, newest)?;
            job.round_ms =
                round.map(|round| round.committed_at_ms.saturating_sub(round.opened_at_ms));
        }
        Ok(())
    }

    fn export_faulty_nodes(&self, registry: &Registry) {
        let mut series = Vec::new();
        for job in &self.jobs {
            for node in &job.faulty_nodes {
                series.push(([("job_id", job.id.as_str()), ("node", node.as_str())], 1.0));
            }
        }
        let help = "1 for a node that has computed a wrong gradient for a train job";
        replace(registry, "raftgrid_train_faulty_node_state", help, &series);
    }

    fn export_goodput(&self, registry: &Registry) {
        let mut times = Vec::new();
        let mut advised = Vec::new();
        for job in &self.jobs {
            let Some(goodput) = &job.goodput else { continue };
            let job_id = ("job_id", job.id.as_str());
            for (part, ms) in goodput.parts() {
                times.push(([job_id, ("part", part)], ms as f64 / 1000.0));
            }
            for advice in &goodput.advice {
                advised.push(([job_id, ("setting", advice.get_setting())], 1.0));
            }
        }
        let help = "how all trainers of a job have spent their time on nodes";
        replace(registry, "raftgrid_train_trainer_seconds", help, &times);
        let help = "1 for a setting that would raise the goodput of a train job";
        replace(registry, "raftgrid_train_advice_state", help, &advised);
        let help = "share of the trainers' time in steps that counted";
        self.export_by_job(registry, "raftgrid_train_goodput_ratio", help, |job| {
            job.goodput.as_ref().map(Goodput::ratio)
        });
    }

    pub(super) fn export(&self, registry: &Registry) {
        self.export_goodput(registry);
        self.export_faulty_nodes(registry);
        let help = "train jobs without metrics, because too many are running";
        registry.gauge("raftgrid_train_jobs_omitted_count", help, &[]).set(self.omitted as f64);
        let help = "committed rounds of a train job";
        self.export_by_job(registry, "raftgrid_train_rounds_committed_count", help, |job| {
            Some(job.rounds_committed as f64)
        });
        let help = "rounds after which a train job completes";
        self.export_by_job(registry, "raftgrid_train_rounds_planned_count", help, |job| {
            Some(job.rounds_planned as f64)
        });
        let help = "duration of the newest committed round of a train job";
        self.export_by_job(registry, "raftgrid_train_round_seconds", help, |job| {
            job.round_ms.map(|ms| ms as f64 / 1000.0)
        });
        let mut series = Vec::new();
        for job in &self.jobs {
            for (part, ms) in job.times.iter().flat_map(parts) {
                series.push(([("job_id", job.id.as_str()), ("part", part)], ms as f64 / 1000.0));
            }
        }
        replace(
            registry,
            "raftgrid_train_round_part_seconds",
            "where the time of the newest round went",
            &series,
        );

        let reported: Vec<Vec<(String, f64)>> =
            self.jobs.iter().map(|job| reported(&job.metrics_json)).collect();
        let mut series = Vec::new();
        for (job, metrics) in self.jobs.iter().zip(&reported) {
            for (name, value) in metrics {
                series.push(([("job_id", job.id.as_str()), ("name", name.as_str())], *value));
            }
        }
        replace(
            registry,
            "raftgrid_train_metric_value",
            "what the trainers reported in the newest round",
            &series,
        );
    }

    fn export_by_job(
        &self,
        registry: &Registry,
        name: &str,
        help: &str,
        value: impl Fn(&TrainJob) -> Option<f64>,
    ) {
        // Prometheus sets the label `job` itself.
        let series: Vec<_> = self
            .jobs
            .iter()
            .filter_map(|job| Some(([("job_id", job.id.as_str())], value(job)?)))
            .collect();
        replace(registry, name, help, &series);
    }
}

/// Returns the metrics that get a series: `loss`, then the others by name.
fn reported(json: &str) -> Vec<(String, f64)> {
    let mut all: BTreeMap<String, f64> = serde_json::from_str(json).unwrap_or_default();
    let loss = all.remove_entry("loss");
    loss.into_iter().chain(all).take(TRAIN_METRICS_NAMES_MAX).collect()
}

fn replace<const N: usize>(
    registry: &Registry,
    name: &str,
    help: &str,
    series: &[([(&str, &str); N], f64)],
) {
    let values: Vec<_> = series.iter().map(|(labels, value)| (labels.as_slice(), *value)).collect();
    registry.sampled(name, help, &values);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use protobuf::Message;
    use raftgrid_proto::v1::RoundRow;
    use raftgrid_state_machine::{Change, MemRows, Table, keys};

    use super::*;
    use crate::server::row_counts::CountsByState;

    /// Writes the job `job-SEQUENCE`. Its third and newest round took 1.5 s.
    fn put_job(rows: &mut MemRows, sequence: u64, phase: JobPhase, metrics_json: &str) {
        let mut row = JobRow { sequence, ..JobRow::default() };
        let job = row.mut_job();
        job.set_job_id(format!("job-{sequence}"));
        job.set_phase(phase);
        job.set_rounds_committed(3);
        job.faulty_nodes.push("gpu-3".to_owned());
        job.set_metrics_json(metrics_json.to_owned());
        job.mut_spec().set_field_type(TRAIN.to_owned());
        job.mut_spec().mut_train().set_rounds(60);
        job.mut_last_round_times().set_summing_ms(250);
        job.set_goodput(Goodput { computing_ms: 1_500, syncing_ms: 500, ..Goodput::default() });
        job.mut_goodput().advice.push_default().set_setting("bits".to_owned());
        let round = RoundRow {
            round: 2,
            opened_at_ms: 1_000,
            committed_at_ms: 2_500,
            ..RoundRow::default()
        };
        rows.write(&[
            Change {
                table: Table::Job,
                key: keys::number(sequence),
                value: row.write_to_bytes().ok(),
            },
            Change {
                table: Table::Round,
                key: keys::pair(sequence, 2),
                value: round.write_to_bytes().ok(),
            },
        ]);
    }

    fn exported(rows: &MemRows, registry: &Registry) -> String {
        CountsByState::from_rows(rows).expect("rows in memory").export(registry);
        registry.exposition()
    }

    fn names(text: &str) -> BTreeSet<&str> {
        let words = text.split(|c: char| !(c.is_ascii_lowercase() || c == '_'));
        words.filter(|word| word.starts_with("raftgrid_train_")).collect()
    }

    #[test]
    fn a_train_job_has_the_documented_series_until_it_ends() {
        let mut rows = MemRows::default();
        let registry = Registry::new();
        put_job(&mut rows, 1, JobPhase::JOB_RUNNING, r#"{"loss":0.25}"#);
        let text = exported(&rows, &registry);
        for line in [
            "raftgrid_train_advice_state{job_id=\"job-1\",setting=\"bits\"} 1.0\n",
            "raftgrid_train_goodput_ratio{job_id=\"job-1\"} 0.75\n",
            "raftgrid_train_trainer_seconds{job_id=\"job-1\",part=\"syncing\"} 0.5\n",
            "raftgrid_train_faulty_node_state{job_id=\"job-1\",node=\"gpu-3\"} 1.0\n",
            "raftgrid_train_metric_value{job_id=\"job-1\",name=\"loss\"} 0.25\n",
            "raftgrid_train_round_part_seconds{job_id=\"job-1\",part=\"summing\"} 0.25\n",
            "raftgrid_train_round_seconds{job_id=\"job-1\"} 1.5\n",
            "raftgrid_train_rounds_committed_count{job_id=\"job-1\"} 3.0\n",
            "raftgrid_train_rounds_planned_count{job_id=\"job-1\"} 60.0\n",
        ] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
        assert_eq!(names(&text), names(include_str!("../../../../../docs/reference/metrics.md")));
        put_job(&mut rows, 1, JobPhase::JOB_COMPLETED, r#"{"loss":0.25}"#);
        assert!(!exported(&rows, &registry).contains("job-1"));
    }

    #[test]
    fn the_series_are_limited_to_the_newest_jobs_and_always_include_the_loss() {
        let mut rows = MemRows::default();
        let registry = Registry::new();
        let others: Vec<String> =
            (0..TRAIN_METRICS_NAMES_MAX).map(|number| format!("\"a{number}\":1")).collect();
        let metrics_json = format!("{{{},\"loss\":2}}", others.join(","));
        for sequence in 1..=TRAIN_METRICS_JOBS_MAX as u64 + 1 {
            put_job(&mut rows, sequence, JobPhase::JOB_RUNNING, &metrics_json);
        }
        let text = exported(&rows, &registry);
        assert_eq!(
            text.matches(",name=").count(),
            TRAIN_METRICS_JOBS_MAX * TRAIN_METRICS_NAMES_MAX
        );
        assert_eq!(text.matches(",name=\"loss\"").count(), TRAIN_METRICS_JOBS_MAX);
        assert!(
            text.contains("raftgrid_train_jobs_omitted_count 1.0\n") && !text.contains("\"job-1\"")
        );
    }
}

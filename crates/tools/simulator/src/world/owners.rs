//! The owners of train jobs. They stop, cancel, resume, rewind and branch them. When the faults
//! have ended, they let each job train all its rounds, so its models must be those of an
//! undisturbed run.

use raftgrid_proto::v1::{
    CancelJob, Command_oneof_kind as Kind, Job, JobChanges, JobPhase, JobRow, ResumeJob, ScaleJob,
    StopJob,
};
use raftgrid_state_machine::{Rows, RowsError};

use super::World;
use crate::check::training::train_jobs;
use crate::train_scenario::{TrainScenario, task_data};

/// Most jobs that one interruption touches.
const JOBS_PER_INTERRUPTION: usize = 2;

impl World {
    /// Sends a command for some of the train jobs that the leader knows. It may be lost or refused.
    pub(super) fn interrupt_trainings(&mut self) {
        let Some((leader, jobs)) = self.trainings_at_leader() else { return };
        // Most jobs have done all their rounds, and the others matter more.
        let open: Vec<_> =
            jobs.iter().filter(|(job, scenario)| job.rounds_committed < scenario.rounds).collect();
        let mut commands = Vec::new();
        for _ in 0..JOBS_PER_INTERRUPTION {
            let picked = if self.rng.chance(700) {
                self.rng.pick(&open).copied()
            } else {
                self.rng.pick(&jobs)
            };
            commands.extend(picked.and_then(|(job, scenario)| self.interruption(job, scenario)));
        }
        self.propose(leader, commands);
    }

    fn interruption(&mut self, job: &Job, scenario: &TrainScenario) -> Option<Kind> {
        let job_id = job.job_id.clone();
        let pipeline = scenario.pipeline().filter(|_| self.rng.chance(500));
        if job.phase == JobPhase::JOB_REJECTED {
            return None;
        }
        self.checks.training.interrupted.insert(job_id.clone());
        // A new job lacks the ledger before its origin, with the attempts that have computed the
        // gradients. A quota has room for only one job.
        let may_return = scenario.is_deterministic
            && !scenario.is_unruly
            && !scenario.changes_arguments
            && !scenario.is_elastic
            && !scenario.has_quota;
        let kept = self
            .rng
            .pick(&job.kept_rounds)
            .copied()
            .filter(|round| may_return && *round < scenario.rounds);
        let is_running = !job.phase.is_over() && job.phase != JobPhase::JOB_PAUSED;
        if is_running && self.rng.chance(300) {
            let trainers = self.rng.between(1, scenario.shards.into()) as u32;
            return Some(Kind::scale_job(ScaleJob { job_id, trainers, ..ScaleJob::default() }));
        }
        Some(match (kept, is_running, self.rng.below(4)) {
            (Some(round), _, 0) => scenario.submit_branch(round, self.sequence),
            (Some(round), false, 1 | 2) => {
                self.checks.training.rewound.insert(job_id.clone());
                resume(job_id, scenario.rounds, round)
            }
            (_, true, 1) => Kind::cancel_job(CancelJob {
                job_id: pipeline.unwrap_or(job_id),
                ..CancelJob::default()
            }),
            (_, true, _) => Kind::stop_job(StopJob { job_id, ..StopJob::default() }),
            (_, false, 0..=2) if scenario.changes_arguments => {
                let mut command = ResumeJob { job_id, ..ResumeJob::default() };
                command.mut_changes().rounds = scenario.rounds;
                command.mut_changes().task_data = task_data(self.sequence);
                Kind::resume_job(command)
            }
            (_, false, _) => match pipeline {
                Some(pipeline) => {
                    // The step behind a training that has gone on runs again.
                    self.checks.training.interrupted.insert(pipeline.clone());
                    resume(pipeline, 0, 0)
                }
                None => resume(job_id, if self.rng.chance(500) { scenario.rounds } else { 0 }, 0),
            },
        })
    }

    /// Resumes the jobs that their owners have ended early. Returns the name of one of them.
    pub(super) fn resume_trainings(&mut self) -> Option<String> {
        let (leader, mut jobs) = self.trainings_at_leader()?;
        jobs.retain(|(job, scenario)| {
            let is_short = job.rounds_committed < scenario.rounds;
            let is_at_limit = job.phase == JobPhase::JOB_PAUSED
                && job.get_spec().get_train().rounds < scenario.rounds;
            job.phase == JobPhase::JOB_CANCELLED
                || (scenario.pins_shards && is_at_limit)
                || (job.phase == JobPhase::JOB_COMPLETED && is_short)
        });
        self.checks.training.interrupted.extend(jobs.iter().map(|(job, _)| job.job_id.clone()));
        let commands = jobs.iter().map(|(job, scenario)| resume_to_the_end(job, scenario));
        self.propose(leader, commands.collect());
        jobs.pop().map(|(job, _)| job.job_id)
    }

    fn trainings_at_leader(&self) -> Option<(u64, Vec<(Job, TrainScenario)>)> {
        let leader = self.leader()?.node;
        let view = self.nodes.get(&leader)?.live.as_ref()?.stepped.replica.view();
        // The checkers report rows that can't be read.
        Some((leader, trainings(view.rows.as_ref()).ok()?))
    }
}

fn trainings(rows: &dyn Rows) -> Result<Vec<(Job, TrainScenario)>, RowsError> {
    let with_scenario =
        |mut row: JobRow| TrainScenario::new(&row.get_job().job_id).map(|it| (row.take_job(), it));
    Ok(train_jobs(rows)?.into_iter().filter_map(with_scenario).collect())
}

/// The cluster can't know whether a cancelled loop had made its last round. At the limit, it tells
/// the owner to resume the job with more rounds.
fn resume_to_the_end(job: &Job, scenario: &TrainScenario) -> Kind {
    let needs_higher_limit = scenario.pins_shards && job.rounds_committed == scenario.rounds;
    resume(job.job_id.clone(), scenario.rounds + u64::from(needs_higher_limit), 0)
}

fn resume(job_id: String, rounds: u64, from_round: u64) -> Kind {
    let changes = Some(JobChanges { rounds, from_round, ..JobChanges::default() }).into();
    Kind::resume_job(ResumeJob { job_id, changes, ..ResumeJob::default() })
}

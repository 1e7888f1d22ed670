//! A change of a training's code or arguments applies only to new steps. So no step from before it
//! may be computed again.

use raftgrid_proto::v1::{JobRow, JobSpec, TaskSpec, WithdrawGradient};

use super::offers;
use crate::error::Fault;
use crate::machine::Machine;
use crate::reply::precondition;
use crate::versions::WHOLE_RESULTS;
use crate::{read, views};

/// Records a change since the spec `old`, or refuses it if a trainer would have to replay steps.
/// The caller writes the job.
pub(crate) fn apply(
    machine: &Machine<'_>,
    job_row: &mut JobRow,
    old: &JobSpec,
) -> Result<(), Fault> {
    let job = job_row.get_job();
    if program(job.get_spec()) == program(old) {
        return Ok(());
    }
    for shard in 0..old.get_train().shards {
        let before = |round| views::previous_contribution(&machine.rows, job_row, round, shard);
        let mut last = before(job.rounds_committed + 1)?;
        if last.has_holder() {
            // `withdraw_offers` follows.
            last = before(job.rounds_committed)?;
        }
        let has_donor = last.round < job.rounds_committed
            && views::was_absent(&machine.rows, job_row, job.rounds_committed, shard)?;
        let must_replay = last.state_for_other_program().age > 0 && !has_donor;
        if must_replay && !raftgrid_base::mutant::on("replay_with_new_arguments") {
            let id = &job.job_id;
            let way_out = match job.kept_rounds.last() {
                Some(round) => format!("add --from-round {round}"),
                None => "submit a new job".to_owned(),
            };
            return Err(precondition(format!(
                "job {id} can't continue with other code or arguments, because shard {shard} must \
                 repeat old steps to get its state back; resume it unchanged, or {way_out}"
            )));
        }
    }
    job_row.program_position = machine.position.get();
    Ok(())
}

/// Call it when a resume has written the job. A sum of the old program's offers may be under way.
/// It must not commit, because the new program can't compute the states of those steps.
pub(crate) fn withdraw_offers(machine: &mut Machine<'_>, job_row: &JobRow) -> Result<(), Fault> {
    if job_row.program_position != machine.position.get() || !machine.has_version(WHOLE_RESULTS) {
        return Ok(());
    }
    let job = job_row.get_job();
    let open = read::contributions(&machine.rows, job_row.sequence, job.rounds_committed)?;
    for row in open.iter().filter(|row| row.has_holder()) {
        let withdrawal = WithdrawGradient {
            job_id: job.job_id.clone(),
            round: row.round,
            shard: row.shard,
            position: row.position,
            reason: "the job has got other code or arguments".to_owned(),
            ..WithdrawGradient::default()
        };
        offers::withdraw(machine, &withdrawal)?;
    }
    Ok(())
}

/// Returns the parts of a spec that can change the result of a step.
fn program(spec: &JobSpec) -> impl PartialEq + '_ {
    // The pattern is exhaustive, so that a new field needs a decision here.
    let TaskSpec {
        env,
        requirements,
        requirements_file,
        image,
        secrets,
        // Its digest stands for it.
        bundle_artifact: _,
        resources: _,
        gpus_if_any: _,
        max_retries: _,
        retries_given: _,
        start_timeout_ms: _,
        run_timeout_ms: _,
        deadline_unix_ms: _,
        queue_ttl_ms: _,
        constraints: _,
        priority: _,
        on_disconnect: _,
        preferred_nodes: _,
        queue: _,
        preferences: _,
        spread_over: _,
        preemptible: _,
        labels: _,
        depends_on: _,
        limits: _,
        legacy_agents: _,
        outputs: _,
        optional_outputs: _,
        checkpoints: _,
        auxiliary: _,
        unknown_fields: _,
        cached_size: _,
    } = spec.get_task();
    (&spec.task_data, &spec.bundle_digest, env, requirements, requirements_file, image, secrets)
}

//! The executor with scripted inputs.

use protobuf::RepeatedField;
use raftgrid_proto::v1::TaskStatus;

use super::*;

const TTL: u64 = 3_000;
const GRACE: u64 = 500;

fn executor() -> Executor {
    Executor::new(Settings {
        slots: 2,
        stop_grace_ms: GRACE,
        lease_ttl_ms: TTL,
        idle_exit_ms: None,
    })
}

fn task(id: &str, epoch: u64) -> Task {
    Task { task_id: id.to_owned(), lease_epoch: epoch, ..Default::default() }
}

fn lease(id: &str, epoch: u64) -> LeaseId {
    LeaseId { task_id: id.to_owned(), epoch }
}

fn answer() -> HeartbeatResponse {
    let mut answer = HeartbeatResponse::new();
    answer.set_acknowledged(true);
    answer.set_incarnation(9);
    answer.set_next_heartbeat_ms(250);
    answer.set_lease_ttl_ms(TTL as u32);
    answer
}

fn heartbeat_number(out: &[Output]) -> u64 {
    out.iter()
        .find_map(|output| match output {
            Output::Heartbeat { number, .. } => Some(*number),
            _ => None,
        })
        .expect("a heartbeat is sent")
}

fn answered(number: u64, answer: HeartbeatResponse) -> Input {
    Input::HeartbeatAnswered { number, answer: Box::new(answer) }
}

fn has_kill(out: &[Output]) -> bool {
    out.iter().any(|output| matches!(output, Output::Stop { signal: StopSignal::Kill, .. }))
}

fn freezes(out: &[Output]) -> bool {
    out.iter().any(|output| matches!(output, Output::Freeze { is_frozen: true, .. }))
}

fn report(out: &[Output]) -> Option<Report> {
    out.iter().find_map(|output| match output {
        Output::Report { report, .. } => Some(report.clone()),
        _ => None,
    })
}

/// Returns a registered worker whose task `a` (epoch 5) has run since 1,000, and the number of the
/// heartbeat that was sent at 1,000 and is still in flight.
fn running() -> (Executor, u64) {
    running_task(task("a", 5))
}

fn running_task(task: Task) -> (Executor, u64) {
    let mut executor = executor();
    let first = heartbeat_number(&executor.step(1_000, Input::Tick));
    let out = executor.step(1_000, answered(first, answer()));
    assert!(
        out.contains(&Output::Poll { max_tasks: 2, incarnation: 9, wait_ms: 2_500 }),
        "{out:?}"
    );
    let out = executor.step(1_000, Input::Polled { tasks: Some(vec![task]) });
    assert!(out.contains(&Output::ConfirmStart { lease: lease("a", 5) }), "{out:?}");
    let number = heartbeat_number(&out);
    let out =
        executor.step(1_000, Input::StartAnswered { lease: lease("a", 5), answer: Answer::Done });
    assert!(matches!(out[0], Output::Launch { .. }), "{out:?}");
    (executor, number)
}

#[test]
fn the_first_heartbeat_describes_the_node_and_must_succeed_before_a_poll() {
    let mut executor = executor();
    let out = executor.step(0, Input::Tick);
    assert!(
        matches!(&out[..], [Output::Heartbeat { describe: true, incarnation: 0, .. }, ..]),
        "{out:?}"
    );
    assert!(!out.iter().any(|output| matches!(output, Output::Poll { .. })));
    let number = heartbeat_number(&out);
    executor.step(10, answered(number, answer()));
    let out = executor.step(260, Input::Tick);
    assert!(
        matches!(&out[..], [Output::Heartbeat { describe: false, incarnation: 9, .. }, ..]),
        "{out:?}"
    );
}

#[test]
fn a_poll_that_ends_early_brings_the_next_heartbeat_of_a_large_fleet_forward() {
    for (at, tasks, is_due) in
        [(5_000, None, true), (5_000, Some(Vec::new()), true), (500, None, false)]
    {
        let mut executor = executor();
        let first = heartbeat_number(&executor.step(0, Input::Tick));
        let out = executor
            .step(0, answered(first, HeartbeatResponse { next_heartbeat_ms: 60_000, ..answer() }));
        assert!(
            out.contains(&Output::Poll { max_tasks: 2, incarnation: 9, wait_ms: 600_000 }),
            "{out:?}"
        );
        let out = executor.step(at, Input::Polled { tasks });
        assert_eq!(matches!(out[0], Output::Heartbeat { .. }), is_due, "{out:?}");
        assert!(is_due || out.contains(&Output::WakeAt(1_000)), "{out:?}");
    }
}

#[test]
fn a_task_is_frozen_two_thirds_of_the_ttl_after_the_sending_of_its_last_renewal() {
    let (mut executor, number) = running();
    executor.step(1_010, answered(number, answer()));
    // The next heartbeat, sent at 1,250, gets no response.
    let out = executor.step(1_250, Input::Tick);
    heartbeat_number(&out);
    assert!(!freezes(&executor.step(2_999, Input::Tick)), "one millisecond is left");
    let out = executor.step(3_000, Input::Tick);
    assert!(freezes(&out) && !has_kill(&out), "{out:?}");
}

#[test]
fn a_late_response_renews_from_the_time_of_sending() {
    let (mut executor, number) = running();
    // Sent at 1,000 and answered at 2,900: the lease still ends at 3,000, not at 4,900.
    assert!(!freezes(&executor.step(2_900, answered(number, answer()))));
    assert!(freezes(&executor.step(3_000, Input::Tick)));
}

#[test]
fn only_the_response_to_a_new_heartbeat_lets_a_frozen_task_continue() {
    let (mut executor, number) = running();
    // The process was suspended: the response was queued while the clock continued.
    let out = executor.step(60_000, answered(number, answer()));
    assert!(freezes(&out), "{out:?}");
    let out = executor.step(60_010, answered(heartbeat_number(&out), answer()));
    assert!(out.contains(&Output::Freeze { lease: lease("a", 5), is_frozen: false }), "{out:?}");
}

#[test]
fn a_task_that_stays_frozen_is_killed_and_has_no_result() {
    let (mut executor, _) = running();
    assert!(freezes(&executor.step(3_000, Input::Tick)));
    let end = 3_000 + crate::limits::FROZEN_MS_MAX;
    assert!(
        !has_kill(&executor.step(end - 1, Input::Tick))
            && has_kill(&executor.step(end, Input::Tick))
    );
    let exit = Exit { result_data: "{\"accuracy\":1}".to_owned(), ..Exit::default() };
    let report = report(&executor.step(end, Input::Exited { lease: lease("a", 5), exit }))
        .expect("it is given back");
    assert_eq!(
        (report.status, report.exit_code, report.result_data.as_str()),
        (TaskStatus::FAILED, 75, "")
    );
}

#[test]
fn a_worker_exits_when_it_has_been_idle_for_long_enough() {
    let finishes =
        |out: Vec<Output>| matches!(out.last(), Some(Output::Finished { error: None, .. }));
    let (mut executor, _) = running();
    executor.settings.idle_exit_ms = Some(100);
    assert!(!finishes(
        executor.step(1_500, Input::Exited { lease: lease("a", 5), exit: Exit::default() })
    ));
    assert!(!finishes(
        executor.step(1_700, Input::ReportAnswered { lease: lease("a", 5), answer: Answer::Done })
    ));
    assert!(
        !finishes(executor.step(1_799, Input::Tick)) && finishes(executor.step(1_800, Input::Tick))
    );
}

#[test]
fn a_start_that_is_confirmed_after_the_fence_starts_nothing_before_a_renewal() {
    let mut executor = executor();
    let first = heartbeat_number(&executor.step(1_000, Input::Tick));
    executor.step(1_000, answered(first, answer()));
    let second =
        heartbeat_number(&executor.step(1_000, Input::Polled { tasks: Some(vec![task("a", 5)]) }));
    executor.step(2_000, Input::HeartbeatFailed { number: second, refused: None });
    let third = heartbeat_number(&executor.step(2_500, Input::Tick));
    let started = |answer| Input::StartAnswered { lease: lease("a", 5), answer };
    let launches =
        |out: &[Output]| out.iter().any(|output| matches!(output, Output::Launch { .. }));
    let out = executor.step(3_000, started(Answer::Done));
    assert!(!launches(&out), "{out:?}");
    // It confirms the start again and gets the same response. Another attempt may have the lease by
    // now.
    let out = executor.step(3_600, Input::Tick);
    assert!(out.contains(&Output::ConfirmStart { lease: lease("a", 5) }), "{out:?}");
    assert!(!launches(&executor.step(3_700, started(Answer::Done))));
    executor.step(3_710, answered(third, answer()));
    executor.step(4_400, Input::Tick);
    assert!(
        launches(&executor.step(4_499, started(Answer::Done))),
        "it was renewed at 2,500, which is good until 4,500"
    );
}

#[test]
fn a_lease_that_the_leader_does_not_know_yet_is_kept_but_not_renewed() {
    let (mut executor, number) = running();
    let mut response = answer();
    response.set_not_renewed(RepeatedField::from_vec(vec![lease("a", 5).message()]));
    assert!(!freezes(&executor.step(1_500, answered(number, response))));
    assert!(freezes(&executor.step(3_000, Input::Tick)));
}

#[test]
fn a_heartbeat_renews_only_the_leases_that_it_named() {
    let (mut executor, number) = running();
    executor.step(1_100, Input::Polled { tasks: Some(vec![task("b", 6)]) });
    // The response to the heartbeat of 1,000, which named only `a`.
    executor.step(1_200, answered(number, answer()));
    executor.step(1_200, Input::StartAnswered { lease: lease("b", 6), answer: Answer::Done });
    let out = executor.step(3_100, Input::Tick);
    let frozen: Vec<_> = out
        .iter()
        .filter_map(|output| match output {
            Output::Freeze { lease, is_frozen: true } => Some(lease.task_id.as_str()),
            _ => None,
        })
        .collect();
    assert_eq!(frozen, ["a", "b"], "b came at 1,100 and was never renewed; a was renewed at 1,000");
}

#[test]
fn an_unacknowledged_answer_renews_nothing() {
    let (mut executor, number) = running();
    let number = heartbeat_number(&executor.step(1_250, answered(number, answer())));
    let mut response = answer();
    response.set_acknowledged(false);
    executor.step(1_260, answered(number, response));
    assert!(freezes(&executor.step(3_000, Input::Tick)));
}

#[test]
fn a_revoked_task_is_killed_at_once_and_nothing_is_reported() {
    let (mut executor, number) = running();
    let mut response = answer();
    response.set_revoked(RepeatedField::from_vec(vec![lease("a", 5).message()]));
    let out = executor.step(1_100, answered(number, response));
    assert!(out.contains(&Output::Stop {
        lease: lease("a", 5),
        signal: StopSignal::Kill,
        why: StopReason::Revoked
    }));
    let out = executor.step(1_110, Input::Exited { lease: lease("a", 5), exit: Exit::default() });
    assert!(
        report(&out).is_none() && out.contains(&Output::Forget { lease: lease("a", 5) }),
        "{out:?}"
    );
}

#[test]
fn a_cancelled_task_gets_sigterm_then_after_the_grace_sigkill_then_a_report() {
    let (mut executor, number) = running();
    let mut response = answer();
    response.set_stopping(RepeatedField::from_vec(vec![lease("a", 5).message()]));
    let out = executor.step(1_100, answered(number, response.clone()));
    let stop = |signal| Output::Stop { lease: lease("a", 5), signal, why: StopReason::Cancelled };
    assert!(out.contains(&stop(StopSignal::Terminate)) && !has_kill(&out), "{out:?}");
    // A repeated cancellation sends no second SIGTERM and doesn't extend the grace period.
    let number = heartbeat_number(&executor.step(1_250, Input::Tick));
    let out = executor.step(1_300, answered(number, response));
    assert!(!out.contains(&stop(StopSignal::Terminate)));
    assert!(!has_kill(&executor.step(1_599, Input::Tick)));
    assert!(executor.step(1_600, Input::Tick).contains(&stop(StopSignal::Kill)));
    let exit = Exit { code: 137, ..Exit::default() };
    let report = report(&executor.step(1_610, Input::Exited { lease: lease("a", 5), exit }))
        .expect("a report");
    assert_eq!((report.status, report.reason.as_str()), (TaskStatus::FAILED, "cancelled"));
}

#[test]
fn a_result_is_reported_until_accepted_and_occupies_its_slot_until_then() {
    let (mut executor, number) = running();
    executor.step(1_010, answered(number, answer()));
    let exit = Exit { result_data: "{}".to_owned(), ..Exit::default() };
    let out = executor.step(1_100, Input::Exited { lease: lease("a", 5), exit });
    assert_eq!(report(&out).expect("reported").status, TaskStatus::COMPLETED);
    let out = executor
        .step(1_200, Input::ReportAnswered { lease: lease("a", 5), answer: Answer::Unavailable });
    assert!(report(&out).is_none(), "not at once again");
    let out = executor.step(1_250, Input::Tick);
    assert!(report(&out).is_some());
    assert_eq!(executor.held_count(), 1);
    let out =
        executor.step(1_260, Input::ReportAnswered { lease: lease("a", 5), answer: Answer::Done });
    assert!(out.contains(&Output::Forget { lease: lease("a", 5) }));
    assert_eq!(executor.held_count(), 0);
}

#[test]
fn a_refused_result_is_reported_as_a_failure() {
    let (mut executor, _) = running();
    let exit = Exit { result_data: "x".repeat(1_000_000), ..Exit::default() };
    executor.step(1_100, Input::Exited { lease: lease("a", 5), exit });
    let refused = || Input::ReportAnswered {
        lease: lease("a", 5),
        answer: Answer::Refused("too long".to_owned()),
    };
    let second = report(&executor.step(1_110, refused())).expect("another report");
    assert_eq!(second.status, TaskStatus::FAILED);
    assert!(second.reason.contains("too long") && second.result_data.is_empty());
    let out = executor.step(1_120, refused());
    assert!(out.contains(&Output::Forget { lease: lease("a", 5) }), "{out:?}");
}

#[test]
fn a_task_that_is_assigned_twice_runs_once() {
    let (mut executor, _) = running();
    let out = executor.step(1_300, Input::Polled { tasks: Some(vec![task("a", 5)]) });
    assert!(
        !out.iter()
            .any(|output| matches!(output, Output::ConfirmStart { .. } | Output::Launch { .. }))
    );
    assert_eq!(executor.held_count(), 1);
}

#[test]
fn a_start_that_is_refused_as_stale_starts_nothing() {
    let mut executor = executor();
    let number = heartbeat_number(&executor.step(0, Input::Tick));
    executor.step(0, answered(number, answer()));
    executor.step(0, Input::Polled { tasks: Some(vec![task("a", 5)]) });
    let out =
        executor.step(5, Input::StartAnswered { lease: lease("a", 5), answer: Answer::Stale });
    assert!(out.contains(&Output::Forget { lease: lease("a", 5) }));
    assert!(!out.iter().any(|output| matches!(output, Output::Launch { .. })));
}

#[test]
fn a_drain_stops_polling_returns_running_tasks_and_ends() {
    let (mut executor, _) = running();
    let out = executor.step(1_100, Input::Drain);
    assert!(out.contains(&Output::Stop {
        lease: lease("a", 5),
        signal: StopSignal::Terminate,
        why: StopReason::Drained
    }));
    // Exit code 0 after SIGTERM doesn't prove that the work was done.
    let out = executor.step(1_200, Input::Exited { lease: lease("a", 5), exit: Exit::default() });
    let given_back = report(&out).expect("a report");
    assert_eq!((given_back.exit_code, given_back.reason.as_str()), (75, "drained"));
    // A task from a late poll response is returned without a start.
    let out = executor.step(1_210, Input::Polled { tasks: Some(vec![task("b", 6)]) });
    assert_eq!(report(&out).expect("a report").exit_code, 75);
    executor.step(1_220, Input::ReportAnswered { lease: lease("b", 6), answer: Answer::Done });
    let out =
        executor.step(1_230, Input::ReportAnswered { lease: lease("a", 5), answer: Answer::Done });
    assert_eq!(out.last(), Some(&Output::Finished { error: None, incarnation: 9 }));
}

#[test]
fn a_worker_that_leaves_sends_a_heartbeat_before_it_frees_a_slot() {
    let beats = |input| {
        let (mut executor, number) = running();
        executor.step(1_010, answered(number, answer()));
        executor.step(1_100, input).iter().any(|it| matches!(it, Output::Heartbeat { .. }))
    };
    assert_eq!(
        [Input::Tick, Input::Drain, Input::Leave { wait_ms: 500 }].map(beats),
        [false, true, true]
    );
}

#[test]
fn a_leaving_worker_accepts_no_tasks_and_lets_running_ones_finish() {
    let (mut executor, _) = running();
    let out = executor.step(1_100, Input::Leave { wait_ms: 500 });
    assert!(
        !out.iter().any(|output| matches!(output, Output::Stop { .. } | Output::Poll { .. })),
        "{out:?}"
    );
    // A task from a late poll response is returned without a start.
    let out = executor.step(1_110, Input::Polled { tasks: Some(vec![task("b", 6)]) });
    assert_eq!(report(&out).expect("a report").exit_code, 75);
    executor.step(1_120, Input::ReportAnswered { lease: lease("b", 6), answer: Answer::Done });
    let out = executor.step(1_200, Input::Exited { lease: lease("a", 5), exit: Exit::default() });
    assert_eq!(
        report(&out).expect("a report").status,
        TaskStatus::COMPLETED,
        "it has finished by itself"
    );
    let out =
        executor.step(1_210, Input::ReportAnswered { lease: lease("a", 5), answer: Answer::Done });
    assert_eq!(out.last(), Some(&Output::Finished { error: None, incarnation: 9 }));
}

#[test]
fn tasks_that_outlast_the_wait_are_stopped_and_returned() {
    let (mut executor, _) = running();
    executor.step(1_100, Input::Leave { wait_ms: 500 });
    let out = executor.step(1_600, Input::Tick);
    assert!(out.contains(&Output::Stop {
        lease: lease("a", 5),
        signal: StopSignal::Terminate,
        why: StopReason::Drained
    }));
    // A drain ends the wait.
    let (mut executor, _) = running();
    executor.step(1_100, Input::Leave { wait_ms: 500 });
    let out = executor.step(1_200, Input::Drain);
    assert!(out.contains(&Output::Stop {
        lease: lease("a", 5),
        signal: StopSignal::Terminate,
        why: StopReason::Drained
    }));
}

#[test]
fn a_drain_ends_without_responses_to_the_reports() {
    let (mut executor, _) = running();
    executor.step(1_100, Input::Drain);
    let out = executor.step(1_100 + GRACE + DRAIN_EXTRA_MS, Input::Tick);
    assert!(matches!(out.last(), Some(Output::Finished { error: None, .. })), "{out:?}");
}

#[test]
fn a_refused_worker_kills_its_tasks_registers_once_more_and_ends_with_the_reason() {
    let (mut executor, number) = running();
    let refused = |number| Input::HeartbeatFailed {
        number,
        refused: Some("incarnation 9 is over".to_owned()),
    };
    assert!(has_kill(&executor.step(1_100, refused(number))));
    let out = executor.step(2_000, Input::Exited { lease: lease("a", 5), exit: Exit::default() });
    assert!(
        out.iter().any(|output| matches!(output, Output::Heartbeat { describe: true, .. })),
        "{out:?}"
    );
    let out = executor.step(2_010, refused(heartbeat_number(&out)));
    let end = Output::Finished { error: Some("incarnation 9 is over".to_owned()), incarnation: 0 };
    assert_eq!(out.last(), Some(&end));
}

#[test]
fn a_response_with_another_incarnation_ends_the_worker_before_it_polls() {
    let (mut executor, number) = running();
    let mut response = answer();
    response.set_incarnation(12);
    let out = executor.step(1_100, answered(number, response));
    assert!(
        has_kill(&out) && !out.iter().any(|output| matches!(output, Output::Poll { .. })),
        "{out:?}"
    );
    let out = executor.step(1_110, Input::Exited { lease: lease("a", 5), exit: Exit::default() });
    assert!(matches!(out.last(), Some(Output::Finished { error: Some(_), .. })), "{out:?}");
}

#[test]
fn a_task_that_runs_too_long_is_stopped_and_says_so() {
    let mut long = task("a", 5);
    long.mut_spec().set_run_timeout_ms(300);
    let (mut executor, number) = running_task(long);
    executor.step(1_010, answered(number, answer()));
    assert!(!has_kill(&executor.step(1_250, Input::Tick)));
    let out = executor.step(1_300, Input::Tick);
    assert!(
        out.iter()
            .any(|output| matches!(output, Output::Stop { signal: StopSignal::Terminate, .. })),
        "{out:?}"
    );
    let out = executor.step(
        1_310,
        Input::Exited { lease: lease("a", 5), exit: Exit { code: 143, ..Exit::default() } },
    );
    let report = report(&out).expect("a report");
    assert_eq!(
        (report.exit_code, report.reason.as_str()),
        (124, "ran longer than run_timeout_ms = 300")
    );
}

#[test]
fn failed_heartbeats_are_retried_with_growing_pauses() {
    let mut executor = executor();
    let mut now = 0;
    let mut pauses = Vec::new();
    for _ in 0..6 {
        let number = heartbeat_number(&executor.step(now, Input::Tick));
        let out = executor.step(now, Input::HeartbeatFailed { number, refused: None });
        let Some(Output::WakeAt(at)) = out.last() else { panic!("no wake in {out:?}") };
        pauses.push(at - now);
        now = *at;
    }
    assert_eq!(pauses, [25, 50, 100, 200, 250, 250]);
}

#[test]
fn a_task_with_on_disconnect_continue_runs_until_it_is_revoked() {
    let mut lasting = task("a", 5);
    lasting.mut_spec().set_on_disconnect("continue".to_owned());
    let (mut executor, number) = running_task(lasting);
    assert!(!freezes(&executor.step(100_000, Input::Tick)));
    let mut response = answer();
    response.set_revoked(RepeatedField::from_vec(vec![lease("a", 5).message()]));
    assert!(has_kill(&executor.step(100_010, answered(number, response))));
}

#[test]
fn polls_that_return_at_once_are_followed_by_a_pause() {
    let mut executor = executor();
    let number = heartbeat_number(&executor.step(0, Input::Tick));
    executor.step(0, answered(number, answer()));
    let out = executor.step(3, Input::Polled { tasks: Some(Vec::new()) });
    assert!(!out.iter().any(|output| matches!(output, Output::Poll { .. })), "{out:?}");
    let out = executor.step(3 + POLL_PAUSE_MS, Input::Tick);
    assert!(out.iter().any(|output| matches!(output, Output::Poll { .. })), "{out:?}");
}

#[test]
fn a_drain_waits_for_outputs_beyond_the_grace_period_and_the_time_limit() {
    let mut limited = task("a", 5);
    limited.mut_spec().run_timeout_ms = 100;
    limited.mut_spec().on_disconnect = "continue".to_owned();
    let (mut executor, _) = running_task(limited);
    let ends = |out: &[Output]| {
        out.iter().any(|it| matches!(it, Output::Stop { .. } | Output::Finished { .. }))
    };
    executor.step(1_050, Input::Storing { lease: lease("a", 5) });
    assert!(!ends(&executor.step(2_000, Input::Tick)));
    executor.step(2_000, Input::Drain);
    assert!(!ends(&executor.step(60_000, Input::Tick)));
    let out = executor.step(
        90_000,
        Input::Exited { lease: lease("a", 5), exit: Exit { complete: true, ..Exit::default() } },
    );
    assert_eq!(
        (report(&out).map(|it| it.status), ends(&out)),
        (Some(TaskStatus::COMPLETED), false)
    );
}

fn has_finished(out: &[Output]) -> bool {
    out.iter().any(|output| matches!(output, Output::Finished { .. }))
}

#[test]
fn a_worker_is_not_idle_while_a_gang_waits_for_it() {
    let mut executor = executor();
    executor.settings.idle_exit_ms = Some(100);
    let first = heartbeat_number(&executor.step(1_000, Input::Tick));
    executor.step(1_000, answered(first, HeartbeatResponse { is_awaited: true, ..answer() }));
    let second = heartbeat_number(&executor.step(9_000, Input::Tick));
    assert!(!has_finished(&executor.step(9_000, answered(second, answer()))));
    assert!(has_finished(&executor.step(9_100, Input::Tick)));
}

#[test]
fn during_a_notice_a_worker_returns_all_tasks_and_stays() {
    let (mut executor, _) = running();
    executor.settings.idle_exit_ms = Some(100);
    let out = executor.step(1_100, Input::Notice { is_due: true });
    assert!(out.iter().any(|it| matches!(it, Output::Stop { why: StopReason::Drained, .. })));
    executor.step(1_200, Input::Exited { lease: lease("a", 5), exit: Exit::default() });
    let out = executor.step(1_200, Input::Polled { tasks: Some(vec![task("b", 6)]) });
    assert_eq!(report(&out).map(|report| report.exit_code), Some(75));
    for lease in [lease("a", 5), lease("b", 6)] {
        executor.step(1_300, Input::ReportAnswered { lease, answer: Answer::Done });
    }
    assert!(!has_finished(&executor.step(99_000, Input::Tick)));
    executor.step(99_000, Input::Notice { is_due: false });
    let out = executor.step(99_000, Input::Polled { tasks: Some(vec![task("c", 7)]) });
    assert!(out.iter().any(|output| matches!(output, Output::ConfirmStart { .. })));
}

#[test]
fn a_member_of_a_broken_gang_is_aborted_once_and_keeps_its_own_error() {
    let (mut executor, number) = running();
    let mut broken = answer();
    broken.mut_stopping().push(lease("a", 5).message());
    broken.mut_aborting().push(lease("a", 5).message());
    let aborts = |out: &[Output]| {
        out.iter().any(|output| matches!(output, Output::Stop { signal: StopSignal::Abort, .. }))
    };
    let out = executor.step(1_010, answered(number, broken.clone()));
    assert!(aborts(&out) && !has_kill(&out), "{out:?}");
    let number = heartbeat_number(&executor.step(1_300, Input::Tick));
    assert!(!aborts(&executor.step(1_310, answered(number, broken))));
    let exit = Exit { code: 137, own_error: "ValueError".to_owned(), ..Exit::default() };
    let out = executor.step(1_320, Input::Exited { lease: lease("a", 5), exit });
    assert_eq!(report(&out).expect("it has ended").own_error, "ValueError");
}

//! Tests of the rules for tasks.

use crate::linearizability::{ReportAnswer, TaskEvent, TaskSnapshot, TaskState, check_tasks};

fn submitted(at: u64) -> TaskEvent {
    TaskEvent::Submitted { task: "t".to_owned(), at }
}

fn row(revision: u64, state: TaskState, epoch: u64, result: &str) -> TaskSnapshot {
    TaskSnapshot {
        revision,
        state,
        epoch,
        attempt: u32::from(epoch > 0),
        result: result.to_owned(),
    }
}

fn read(invoked: u64, snapshot: Option<TaskSnapshot>) -> TaskEvent {
    TaskEvent::Read { task: "t".to_owned(), invoked, at: invoked + 1, snapshot }
}

fn reported(epoch: u64, completed: bool, result: &str, at: u64, answer: ReportAnswer) -> TaskEvent {
    TaskEvent::Reported {
        task: "t".to_owned(),
        epoch,
        completed,
        result: result.to_owned(),
        at,
        answer,
    }
}

fn correct_history() -> Vec<TaskEvent> {
    vec![
        read(0, None),
        submitted(5),
        read(6, Some(row(10, TaskState::Pending, 0, ""))),
        read(8, Some(row(20, TaskState::Assigned, 20, ""))),
        reported(20, true, "a", 10, ReportAnswer::Accepted),
        reported(20, true, "a", 12, ReportAnswer::Repeated),
        reported(20, true, "b", 13, ReportAnswer::Stale),
        read(14, Some(row(30, TaskState::Completed, 20, "a"))),
        read(20, Some(row(30, TaskState::Completed, 20, "a"))),
    ]
}

#[test]
fn a_correct_history_has_no_violations() {
    assert_eq!(check_tasks(&correct_history()), vec![]);
}

#[test]
fn each_violated_rule_is_found() {
    let with = |what: &str, more: Vec<TaskEvent>| {
        let events: Vec<TaskEvent> = correct_history().into_iter().chain(more).collect();
        assert!(!check_tasks(&events).is_empty(), "{what}");
    };
    with("gone", vec![read(30, None)]);
    with("ended, then changed", vec![read(30, Some(row(40, TaskState::Pending, 20, "")))]);
    with(
        "ended, then another result",
        vec![read(30, Some(row(40, TaskState::Completed, 20, "c")))],
    );
    with("one revision, two rows", vec![read(30, Some(row(30, TaskState::Completed, 20, "c")))]);
    with("an old row", vec![read(30, Some(row(20, TaskState::Assigned, 20, "")))]);
    with("a second result", vec![reported(40, true, "b", 30, ReportAnswer::Accepted)]);
    with(
        "a second report of one lease",
        vec![reported(20, false, "x", 30, ReportAnswer::Accepted)],
    );
    with(
        "a repetition with another result",
        vec![reported(20, true, "b", 30, ReportAnswer::Repeated)],
    );
    let fell = vec![
        read(1, Some(row(20, TaskState::Assigned, 20, ""))),
        read(3, Some(row(30, TaskState::Pending, 10, ""))),
    ];
    assert!(!check_tasks(&fell).is_empty(), "a lease that fell");
    let lost = vec![
        submitted(5),
        reported(20, true, "a", 10, ReportAnswer::Accepted),
        read(14, Some(row(20, TaskState::Running, 20, ""))),
    ];
    assert!(!check_tasks(&lost).is_empty(), "an accepted result that is not there");
}

#[test]
fn an_unacknowledged_submission_may_be_missing() {
    assert_eq!(check_tasks(&[read(5, None), read(10, None)]), vec![]);
    // A task that was read must still exist later.
    assert!(
        !check_tasks(&[read(5, Some(row(10, TaskState::Pending, 0, ""))), read(10, None)])
            .is_empty()
    );
}

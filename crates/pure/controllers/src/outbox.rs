//! Batches proposals and allows at most one in flight for each subject (a task, node, job or
//! artifact).
//!
//! A subject is busy from the moment its command is added. It becomes free again when the proposal
//! was accepted and the subject's row changed. Without a row change, it becomes free `SETTLE_MS`
//! after an accepted proposal and `RETRY_PAUSE_MS` after a refused or lost one.
//!
//! Each command gets a precondition, which says what the controllers saw of its subject. The state
//! machine refuses the command if that has changed. So late and duplicate proposals are harmless.

use std::collections::BTreeMap;

use protobuf::Message;
use raftgrid_proto::v1::{Command, Command_oneof_kind, CommandReply, Outcome, Precondition};
use raftgrid_state_machine::{is_allowed_when_full, precondition};

use crate::limits::{
    BATCH_BYTES_MAX, BATCH_COMMANDS_MAX, PROPOSAL_ANSWER_MS, PROPOSALS_MAX, RETRY_PAUSE_MS,
    SETTLE_MS,
};
use crate::timers::Timers;
use crate::types::{Action, Millis};
use crate::view::View;

/// The object that a proposal is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// Task sequence.
    Task(u64),
    /// Node id.
    Node(String),
    /// Job sequence.
    Job(u64),
    /// Artifact id.
    Artifact(u64),
    /// Sequence of a finished task whose dependents are being resolved.
    Unresolved(u64),
    /// Schedule id.
    Schedule(String),
    /// The deletion of ended jobs and tasks.
    Retention,
    /// A lease of the etcd API.
    KvLease(i64),
    /// The history of keys.
    KvHistory,
    /// The load report, which covers all nodes.
    Load,
}

/// The result of a subject's proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The command took effect, now or earlier.
    Accepted,
    /// A guard of the state machine refused the command.
    Refused(String),
    /// The command was not accepted, or its outcome is unknown.
    Lost,
}

#[derive(Debug)]
struct InFlight {
    /// Tag of the unanswered proposal. `None`: the subject waits for its row change or for its
    /// retry delay.
    tag: Option<u64>,
    /// Whether the row changed while the proposal was in flight.
    touched: bool,
}

/// A complete proposal.
#[derive(Debug)]
struct Proposal {
    /// The subjects, each with its number of commands, in order.
    subjects: Vec<(Subject, usize)>,
    commands: Vec<Command>,
}

#[derive(Debug)]
pub(crate) struct Outbox {
    last_tag: u64,
    in_flight: BTreeMap<Subject, InFlight>,
    /// When a busy subject becomes free, even without an answer or a row change.
    release_times: Timers<Subject>,
    /// By tag: the subjects of the proposal, each with its number of commands, in order.
    proposals: BTreeMap<u64, Vec<(Subject, usize)>>,
    /// Commands of this step that are not yet part of a proposal.
    singles: Vec<(Subject, Command)>,
    /// Commands of this step that form a proposal of their own.
    batches: Vec<(Subject, Vec<Command>)>,
    /// Whether a proposal has become possible since the last call to `wake`.
    freed: bool,
}

impl Outbox {
    /// Creates an empty outbox. Its tags are higher than those of every outbox created earlier on
    /// this clock, so a late answer to an earlier leader's proposal never matches.
    pub(crate) fn new(now: Millis) -> Self {
        Self {
            last_tag: now << 20,
            in_flight: BTreeMap::new(),
            release_times: Timers::default(),
            proposals: BTreeMap::new(),
            singles: Vec::new(),
            batches: Vec::new(),
            freed: false,
        }
    }

    /// Returns whether a command may be proposed for the subject now.
    pub(crate) fn is_free(&self, subject: &Subject) -> bool {
        !self.is_busy(subject) && self.proposals.len() + self.batches.len() < PROPOSALS_MAX
    }

    /// Returns whether another proposal may be in flight.
    pub(crate) fn has_capacity(&self) -> bool {
        self.proposals.len() + self.batches.len() < PROPOSALS_MAX
    }

    /// Returns whether the subject has a proposal in flight or waits after one.
    pub(crate) fn is_busy(&self, subject: &Subject) -> bool {
        self.in_flight.contains_key(subject)
    }

    /// Adds a command. Commands added in the same step share proposals.
    pub(crate) fn put(&mut self, subject: Subject, kind: Command_oneof_kind) {
        self.take(&subject);
        self.singles.push((subject, command(kind)));
    }

    /// Like `put`, for a decision that also rests on another row than the subject's.
    pub(crate) fn put_given(
        &mut self,
        subject: Subject,
        given: Precondition,
        kind: Command_oneof_kind,
    ) {
        self.take(&subject);
        self.singles
            .push((subject, Command { preconditions: vec![given].into(), ..command(kind) }));
    }

    /// Adds commands that must form one proposal of their own, in this order. Each gets the
    /// precondition of the subject, so only the last one may change what the precondition says.
    pub(crate) fn put_batch(&mut self, subject: Subject, kinds: Vec<Command_oneof_kind>) {
        self.take(&subject);
        self.batches.push((subject, kinds.into_iter().map(command).collect()));
    }

    fn take(&mut self, subject: &Subject) {
        assert!(!self.is_busy(subject), "{subject:?} already has a proposal");
        self.release_times.clear(subject);
        self.in_flight.insert(subject.clone(), InFlight { tag: None, touched: false });
    }

    /// Records that the subject's row changed.
    pub(crate) fn touch(&mut self, subject: &Subject) {
        match self.in_flight.get_mut(subject) {
            Some(flight) if flight.tag.is_some() => flight.touched = true,
            Some(_) => self.release(subject),
            None => {}
        }
    }

    fn release(&mut self, subject: &Subject) {
        self.in_flight.remove(subject);
        self.release_times.clear(subject);
        self.freed = true;
    }

    /// Processes the replies to a proposal. Returns a verdict for each subject: that of its first
    /// command that was not accepted, or `Accepted`.
    pub(crate) fn on_replies(
        &mut self,
        now: Millis,
        tag: u64,
        replies: Option<Vec<CommandReply>>,
    ) -> Vec<(Subject, Verdict)> {
        self.freed |= !self.has_capacity();
        let subjects = self.proposals.remove(&tag).unwrap_or_default();
        let mut replies = replies.map(Vec::into_iter);
        let mut verdicts = Vec::with_capacity(subjects.len());
        for (subject, commands) in subjects {
            let mut verdict = Verdict::Accepted;
            for _ in 0..commands {
                let one = match replies.as_mut().map(Iterator::next) {
                    Some(Some(reply)) => verdict_from(&reply),
                    Some(None) | None => Verdict::Lost,
                };
                if verdict == Verdict::Accepted {
                    verdict = one;
                }
            }
            self.schedule_release(now, &subject, &verdict);
            verdicts.push((subject, verdict));
        }
        verdicts
    }

    fn schedule_release(&mut self, now: Millis, subject: &Subject, verdict: &Verdict) {
        let Some(flight) = self.in_flight.get_mut(subject) else { return };
        match verdict {
            Verdict::Accepted if flight.touched => self.release(subject),
            Verdict::Accepted => {
                flight.tag = None;
                self.release_times.set(subject.clone(), now + SETTLE_MS);
            }
            Verdict::Refused(_) | Verdict::Lost => {
                flight.tag = None;
                self.release_times.set(subject.clone(), now + RETRY_PAUSE_MS);
            }
        }
    }

    /// Frees subjects whose delay is over. Returns whether any subject became free since the last
    /// call.
    pub(crate) fn wake(&mut self, now: Millis) -> bool {
        let due = self.release_times.pop_due(now);
        for subject in &due {
            let flight = self.in_flight.remove(subject);
            if let Some(tag) = flight.and_then(|flight| flight.tag) {
                self.proposals.remove(&tag);
            }
        }
        std::mem::take(&mut self.freed) || !due.is_empty()
    }

    pub(crate) fn next_wake(&self) -> Option<Millis> {
        self.release_times.next()
    }

    /// Turns the added commands into `Propose` actions. `view` is the one that they were decided
    /// on.
    pub(crate) fn flush(&mut self, now: Millis, view: &View, actions: &mut Vec<Action>) {
        let mut ready = Vec::new();
        for (subject, mut commands) in std::mem::take(&mut self.batches) {
            commands.iter_mut().for_each(|command| add_precondition(view, &subject, command));
            ready.push(Proposal { subjects: vec![(subject, commands.len())], commands });
        }
        let mut subjects = Vec::new();
        let mut commands: Vec<Command> = Vec::new();
        let mut bytes = 0;
        for (subject, mut command) in std::mem::take(&mut self.singles) {
            add_precondition(view, &subject, &mut command);
            let size = command.compute_size() as usize;
            // A full disk refuses a whole proposal, unless all of its commands free space.
            let differs = commands
                .last()
                .is_some_and(|last| is_allowed_when_full(last) != is_allowed_when_full(&command));
            if differs
                || commands.len() == BATCH_COMMANDS_MAX
                || (!commands.is_empty() && bytes + size > BATCH_BYTES_MAX)
            {
                let subjects = std::mem::take(&mut subjects);
                let commands = std::mem::take(&mut commands);
                ready.push(Proposal { subjects, commands });
                bytes = 0;
            }
            bytes += size;
            subjects.push((subject, 1));
            commands.push(command);
        }
        if !commands.is_empty() {
            ready.push(Proposal { subjects, commands });
        }
        for Proposal { subjects, commands } in ready {
            self.last_tag += 1;
            for (subject, _) in &subjects {
                if let Some(flight) = self.in_flight.get_mut(subject) {
                    flight.tag = Some(self.last_tag);
                    self.release_times.set(subject.clone(), now + PROPOSAL_ANSWER_MS);
                }
            }
            self.proposals.insert(self.last_tag, subjects);
            actions.push(Action::Propose { tag: self.last_tag, commands });
        }
    }
}

fn command(kind: Command_oneof_kind) -> Command {
    Command { kind: Some(kind), ..Command::default() }
}

fn add_precondition(view: &View, subject: &Subject, command: &mut Command) {
    if let Some(precondition) =
        command.kind.as_ref().and_then(|kind| precondition_of(view, subject, kind))
    {
        command.preconditions.push(precondition);
    }
}

/// Returns the precondition of a command about `subject`. `None`: the command needs none, for the
/// reason that its arm gives.
fn precondition_of(
    view: &View,
    subject: &Subject,
    kind: &Command_oneof_kind,
) -> Option<Precondition> {
    match subject {
        Subject::Task(task) => Some(precondition::task(*task, view.tasks.get(task))),
        Subject::Node(node_id) => Some(precondition::node(node_id, view.nodes.get(node_id))),
        Subject::Job(job) => {
            let row = view.jobs.get(job).map(|job| &job.row);
            Some(if allows_progress(kind) {
                precondition::job_phase(*job, row)
            } else {
                precondition::job(*job, row)
            })
        }
        Subject::Artifact(id) => {
            Some(precondition::artifact(*id, view.removal.get(id).map(|(_, revision)| *revision)))
        }
        Subject::KvLease(lease) => {
            Some(precondition::kv_lease(*lease, view.kv_leases.get(lease).copied()))
        }
        // FireSchedule names the generation of the schedule.
        Subject::Schedule(_) => None,
        // DeleteEnded passes over a job that has run again, so that one job can't hold up the
        // others.
        Subject::Retention => None,
        // These commands are right in every later state.
        Subject::Unresolved(_) | Subject::KvHistory | Subject::Load => None,
    }
}

/// Returns whether the command stays right while its job makes progress. Such a command names its
/// round, its leases or its elements, and its handler checks them. A busy job changes too often for
/// a stricter precondition.
fn allows_progress(kind: &Command_oneof_kind) -> bool {
    matches!(
        kind,
        Command_oneof_kind::assign(_)
            | Command_oneof_kind::assign_shards(_)
            | Command_oneof_kind::commit_model(_)
            | Command_oneof_kind::seal_round(_)
            | Command_oneof_kind::move_shard(_)
            | Command_oneof_kind::extend_round(_)
            | Command_oneof_kind::withdraw_gradient(_)
            | Command_oneof_kind::materialize_elements(_)
    )
}

fn verdict_from(reply: &CommandReply) -> Verdict {
    match reply.outcome {
        Outcome::OK | Outcome::EXISTING | Outcome::DUPLICATE | Outcome::OFFERED => {
            Verdict::Accepted
        }
        Outcome::NOT_FOUND
        | Outcome::ALREADY_EXISTS
        | Outcome::STALE_LEASE
        | Outcome::PRECONDITION
        | Outcome::INVALID
        | Outcome::OUTCOME_UNKNOWN
        | Outcome::MISMATCH
        | Outcome::STALE
        | Outcome::EXHAUSTED
        | Outcome::TOKEN_INVALID
        | Outcome::OTHER_GROUP
        | Outcome::REJECTED => Verdict::Refused(format!("{:?}: {}", reply.outcome, reply.message)),
    }
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::{DeleteArtifact, ExpireLease, Start};

    use super::*;

    fn start() -> Command_oneof_kind {
        Command_oneof_kind::start(Start::default())
    }

    fn flush(outbox: &mut Outbox) -> Vec<(u64, usize)> {
        let mut actions = Vec::new();
        outbox.flush(0, &View::default(), &mut actions);
        actions
            .iter()
            .map(|action| match action {
                Action::Propose { tag, commands } => (*tag, commands.len()),
                other => panic!("unexpected {other:?}"),
            })
            .collect()
    }

    #[test]
    fn singles_share_proposals_of_at_most_64() {
        let mut outbox = Outbox::new(0);
        for task in 0..130 {
            outbox
                .put(Subject::Task(task), Command_oneof_kind::expire_lease(ExpireLease::default()));
        }
        assert_eq!(flush(&mut outbox), vec![(1, 64), (2, 64), (3, 2)]);
    }

    #[test]
    fn deletions_share_no_proposal_with_commands_that_a_full_disk_refuses() {
        let mut outbox = Outbox::new(0);
        let delete = || Command_oneof_kind::delete_artifact(DeleteArtifact::default());
        for (task, kind) in (0..).zip([start(), delete(), delete(), start()]) {
            outbox.put(Subject::Task(task), kind);
        }
        assert_eq!(flush(&mut outbox), vec![(1, 1), (2, 2), (3, 1)]);
    }

    #[test]
    fn a_lost_proposal_frees_its_subject_after_a_pause() {
        let mut outbox = Outbox::new(0);
        let subject = Subject::Task(1);
        outbox.put(subject.clone(), start());
        flush(&mut outbox);
        assert!(!outbox.is_free(&subject));
        assert_eq!(outbox.on_replies(100, 1, None), vec![(subject.clone(), Verdict::Lost)]);
        assert!(!outbox.wake(100 + RETRY_PAUSE_MS - 1) && !outbox.is_free(&subject));
        assert!(outbox.wake(100 + RETRY_PAUSE_MS) && outbox.is_free(&subject));
    }

    #[test]
    fn a_proposal_whose_answer_never_comes_frees_its_subjects_at_last() {
        let mut outbox = Outbox::new(0);
        let subjects = [Subject::Task(1), Subject::Task(2)];
        for subject in &subjects {
            outbox.put(subject.clone(), start());
        }
        flush(&mut outbox);
        assert!(!outbox.wake(PROPOSAL_ANSWER_MS - 1));
        assert!(outbox.wake(PROPOSAL_ANSWER_MS));
        assert!(subjects.iter().all(|subject| outbox.is_free(subject)));
        assert_eq!(
            outbox.on_replies(PROPOSAL_ANSWER_MS, 1, None),
            vec![],
            "a late answer is ignored"
        );
    }

    #[test]
    fn tags_of_a_later_outbox_differ_from_those_of_an_earlier_one() {
        let tags = |began| {
            let mut outbox = Outbox::new(began);
            (0..100)
                .flat_map(|task| {
                    outbox.put(Subject::Task(task), start());
                    flush(&mut outbox)
                })
                .map(|(tag, _)| tag)
                .collect::<std::collections::BTreeSet<u64>>()
        };
        assert!(tags(1_000).is_disjoint(&tags(1_001)));
    }

    #[test]
    fn an_accepted_proposal_frees_its_subject_when_the_row_changed() {
        let mut outbox = Outbox::new(0);
        let early = Subject::Task(1);
        let late = Subject::Task(2);
        outbox.put(early.clone(), start());
        outbox.put(late.clone(), start());
        flush(&mut outbox);
        outbox.touch(&early);
        assert!(!outbox.is_free(&early), "the reply has not arrived");
        outbox.on_replies(0, 1, Some(vec![CommandReply::default(); 2]));
        assert!(outbox.is_free(&early));
        assert!(outbox.wake(0), "waiting controllers learn that a subject is free");
        assert!(!outbox.is_free(&late) && !outbox.wake(0));
        outbox.touch(&late);
        assert!(outbox.is_free(&late) && outbox.wake(0));
    }

    #[test]
    fn a_refusal_of_the_second_command_of_a_subject_is_its_verdict() {
        let mut outbox = Outbox::new(0);
        outbox.put_batch(Subject::Job(1), vec![start(), start()]);
        flush(&mut outbox);
        let refused = CommandReply {
            outcome: Outcome::STALE,
            message: "late".into(),
            ..CommandReply::default()
        };
        let verdicts = outbox.on_replies(0, 1, Some(vec![CommandReply::default(), refused]));
        assert_eq!(verdicts, vec![(Subject::Job(1), Verdict::Refused("STALE: late".into()))]);
    }
}

//! Continues the resolution of dependent tasks. One command resolves only a limited number of the
//! tasks that depend on a finished task. This controller proposes ResolveDependents until none is
//! left.

use raftgrid_proto::v1::{Command_oneof_kind, ResolveDependents};

use crate::limits::UNRESOLVED_PER_STEP_MAX;
use crate::outbox::{Outbox, Subject};
use crate::step_context::StepContext;

pub(crate) fn step(context: &StepContext<'_>, outbox: &mut Outbox) {
    for task in context.view.unresolved.iter().take(UNRESOLVED_PER_STEP_MAX) {
        let subject = Subject::Unresolved(*task);
        if outbox.is_free(&subject) {
            let resolve =
                ResolveDependents { task_sequence: *task, ..ResolveDependents::default() };
            outbox.put(subject, Command_oneof_kind::resolve_dependents(resolve));
        }
    }
}

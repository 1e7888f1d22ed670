//! Creates the next tasks of array jobs. An array has at most `max_parallel` open elements; when
//! elements end, this controller proposes MaterializeElements for the next ones.

use raftgrid_proto::groups::group_of;
use raftgrid_proto::v1::{Command_oneof_kind, MaterializeElements};
use raftgrid_state_machine::{tasks_of_element, views};

use crate::outbox::{Outbox, Subject};
use crate::step_context::StepContext;

pub(crate) fn step(context: &StepContext<'_>, outbox: &mut Outbox) {
    for (sequence, job) in context.view.driven_jobs() {
        let Some((from, count, generation)) = views::next_elements(&job.row) else { continue };
        let subject = Subject::Job(sequence);
        let left = context.view.tasks_left.get(group_of(&job.row.get_job().principal));
        let has_room =
            left.is_none_or(|left| *left >= tasks_of_element(job.row.get_job().get_spec()).into());
        if outbox.is_free(&subject) && has_room {
            let job_id = job.row.get_job().job_id.clone();
            let next = MaterializeElements {
                job_id,
                from,
                count,
                generation,
                ..MaterializeElements::default()
            };
            outbox.put(subject, Command_oneof_kind::materialize_elements(next));
        }
    }
}

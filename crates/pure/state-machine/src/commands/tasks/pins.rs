//! Pin: decides once for a job what an image or a list of requirements means. A registry can change
//! at any time, and all tasks of a job must run the same code.

use raftgrid_proto::limits::PIN_BYTES_MAX;
use raftgrid_proto::v1::{CommandReply, Label, Pin};

use crate::commands::lookup;
use crate::error::{Fault, Handled};
use crate::limits::{NOTE_BYTES_MAX, PINS_BYTES_MAX};
use crate::machine::Machine;
use crate::tables::{JobTable, TaskTable};
use crate::text_limits::check_bytes;

pub(crate) fn pin(machine: &mut Machine<'_>, command: &Pin) -> Handled {
    let mut pin = command.get_pin().clone();
    check_bytes("pin.key", pin.key.len(), 2 * NOTE_BYTES_MAX)?;
    check_bytes("pin.value", pin.value.len(), PIN_BYTES_MAX)?;
    let mut row = lookup::leased_task(machine, &command.task_id, command.epoch)?;
    if row.job_sequence == 0 {
        if add(row.mut_task().mut_pins(), &mut pin)? {
            TaskTable::put(machine, row)?;
        }
    } else {
        // The trainings of a sweep or a pipeline share its decision, and their audits show it.
        let own = JobTable::get(machine, row.job_sequence)?;
        for mut job in JobTable::parent(machine, &own)?.into_iter().chain([own]) {
            if add(job.mut_job().mut_pins(), &mut pin)? {
                JobTable::put(machine, job);
            }
        }
    }
    Ok(CommandReply { data: pin.value.into_bytes(), ..machine.ok() })
}

/// Returns whether `pins` has changed. If it has the key, `pin` gets that value.
fn add(pins: &mut protobuf::RepeatedField<Label>, pin: &mut Label) -> Result<bool, Fault> {
    if let Some(known) = pins.iter().find(|known| known.key == pin.key) {
        pin.value.clone_from(&known.value);
        return Ok(false);
    }
    if pin.value.is_empty() {
        return Ok(false);
    }
    pins.push(pin.clone());
    check_bytes(
        "the pins of a job",
        pins.iter().map(|it| it.key.len() + it.value.len()).sum(),
        PINS_BYTES_MAX,
    )?;
    Ok(true)
}

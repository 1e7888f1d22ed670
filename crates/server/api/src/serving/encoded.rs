//! Puts encoded messages into a response. Rows are stored encoded, so that tasks needn't be decoded
//! and encoded for each reader.

use protobuf::Message;

/// Field number of `ListTasksResponse.tasks`.
pub(crate) const LIST_TASKS_RESPONSE_TASKS: u32 = 1;
/// Field number of `WatchTaskResponse.task`.
pub(crate) const WATCH_TASK_RESPONSE_TASK: u32 = 1;
/// Field number of `events` in etcd's `WatchResponse`.
pub(crate) const WATCH_RESPONSE_EVENTS: u32 = 11;

/// Adds an encoded message to `outer`, as the field with this number. Only the receiver sees the
/// field; the accessors of `outer` don't. A field that isn't repeated must not be set otherwise.
pub(crate) fn push(outer: &mut impl Message, number: u32, inner: Vec<u8>) {
    outer.mut_unknown_fields().add_length_delimited(number, inner);
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::{ListTasksResponse, Task, WatchTaskResponse};

    use super::*;

    #[test]
    fn the_receiver_sees_the_messages_as_fields() {
        let task = |id: &str| Task { task_id: id.to_owned(), revision: 5, ..Task::default() };
        let bytes = |id: &str| task(id).write_to_bytes().expect("it encodes");
        let mut page = ListTasksResponse { read_position: 9, ..ListTasksResponse::default() };
        push(&mut page, LIST_TASKS_RESPONSE_TASKS, bytes("a"));
        push(&mut page, LIST_TASKS_RESPONSE_TASKS, bytes("b"));
        let read = ListTasksResponse::parse_from_bytes(&page.write_to_bytes().expect("it encodes"));
        let wanted = ListTasksResponse {
            read_position: 9,
            tasks: vec![task("a"), task("b")].into(),
            ..Default::default()
        };
        assert_eq!(read.expect("it decodes"), wanted);
        let mut seen = WatchTaskResponse { position: 5, ..WatchTaskResponse::default() };
        push(&mut seen, WATCH_TASK_RESPONSE_TASK, bytes("a"));
        let read = WatchTaskResponse::parse_from_bytes(&seen.write_to_bytes().expect("it encodes"));
        let mut wanted = WatchTaskResponse { position: 5, ..WatchTaskResponse::default() };
        wanted.set_task(task("a"));
        assert_eq!(read.expect("it decodes"), wanted);
    }
}

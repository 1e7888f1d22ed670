use futures::TryStreamExt;
use futures::executor::block_on;
use grpcio::RpcStatusCode;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_rpc::methods;

use raftgrid_fake_replica::*;

/// A cluster with the task "t", whose attempts a test begins and ends.
struct Logs {
    node: TestServer,
    epoch: u64,
}

impl Logs {
    fn new() -> Self {
        let logs = Self { node: start(1, 1), epoch: 0 };
        let request = SubmitTaskRequest { task_id: "t".into(), ..submission(b"{}") };
        logs.node.call(&methods::SUBMIT_TASK, &request).expect("accepted");
        let mut register = RegisterNode { boot_nonce: 1, ..RegisterNode::default() };
        register.mut_node().set_node_id("w".into());
        register.mut_node().mut_capacity().set_slots(1);
        logs.apply(Kind::register_node(register));
        logs
    }

    fn apply(&self, kind: Kind) -> CommandReply {
        let reply = self.node.replica.apply(raftgrid_state_machine::command(kind));
        assert_eq!(reply.outcome, Outcome::OK, "{}", reply.message);
        reply
    }

    fn begin_attempt(&mut self) {
        let one = Assignment { task_id: "t".into(), node_id: "w".into(), ..Default::default() };
        let assign = Assign { assignments: vec![one].into(), ..Assign::default() };
        self.epoch = self.apply(Kind::assign(assign)).position;
    }

    fn end_attempt(&self, final_status: TaskStatus) {
        self.apply(Kind::report_result(ReportResult {
            task_id: "t".into(),
            epoch: self.epoch,
            final_status,
            infrastructure: true,
            ..ReportResult::default()
        }));
    }

    fn write(&self, offset: u64, text: &str) {
        let request = WriteLogRequest {
            task_id: "t".into(),
            lease_epoch: self.epoch,
            write: Some(LogWrite { offset, data: text.into(), ..Default::default() }).into(),
            ..Default::default()
        };
        self.node.call(&methods::WRITE_LOG, &request).expect("it has the lease");
    }

    fn open(&self, request: StreamLogsRequest) -> grpcio::ClientSStreamReceiver<LogChunk> {
        let request = StreamLogsRequest { task_id: "t".into(), ..request };
        let method = &methods::STREAM_LOGS.method;
        self.node.client.server_streaming(method, &request, option()).expect("started")
    }

    fn read(&self, request: StreamLogsRequest) -> String {
        text(&block_on(self.open(request).try_collect::<Vec<_>>()).expect("streamed"))
    }
}

fn text(chunks: &[LogChunk]) -> String {
    let shown = |it: &LogChunk| {
        format!("{}{}", if it.truncated { "…" } else { "" }, String::from_utf8_lossy(&it.data))
    };
    chunks.iter().map(shown).collect()
}

fn from(attempt: u32, offset: u64) -> StreamLogsRequest {
    StreamLogsRequest { attempt, offset, later_attempts: true, ..Default::default() }
}

/// The second attempt prints nothing, and the third one has a gap.
fn three_attempts() -> Logs {
    let mut logs = Logs::new();
    for writes in [[(0, "a\n\nb")].as_slice(), &[], &[(0, "c\nd"), (9, "e\nf\n")]] {
        logs.begin_attempt();
        writes.iter().for_each(|(offset, text)| logs.write(*offset, text));
        logs.end_attempt(TaskStatus::FAILED);
    }
    logs
}

#[test]
fn a_reader_continues_in_its_own_attempt_and_then_reads_the_later_ones_from_their_start() {
    let logs = three_attempts();
    assert_eq!(logs.read(from(1, 0)), "a\n\nbc\nd…e\nf\n");
    assert_eq!(logs.read(from(1, 3)), "bc\nd…e\nf\n");
    assert_eq!(logs.read(StreamLogsRequest::new()), "c\nd…e\nf\n");
    assert_eq!(logs.read(StreamLogsRequest { later_attempts: false, ..from(1, 0) }), "a\n\nb");
}

#[test]
fn a_tail_counts_the_lines_of_all_attempts() {
    let logs = three_attempts();
    let tail = |lines, bytes_max| {
        let tail = Some(LogTail { lines, bytes_max, ..LogTail::default() }).into();
        logs.read(StreamLogsRequest { tail, ..from(1, 0) })
    };
    let expected = ["", "f\n", "d…e\nf\n", "c\nd…e\nf\n", "bc\nd…e\nf\n", "\nbc\nd…e\nf\n"];
    assert_eq!([0, 1, 2, 3, 4, 5].map(|lines| tail(lines, 0)), expected);
    assert_eq!(tail(99, 0), logs.read(from(1, 0)));
    assert_eq!(tail(99, 3), "\nf\n");
}

#[test]
fn a_followed_log_continues_until_the_task_has_finished() {
    let mut logs = Logs::new();
    let mut following = logs.open(StreamLogsRequest { follow: true, ..from(1, 0) });
    logs.begin_attempt();
    logs.write(0, "one ");
    let mut chunks = vec![block_on(following.try_next()).expect("streamed").expect("a chunk")];
    logs.write(4, "two ");
    logs.end_attempt(TaskStatus::FAILED);
    logs.begin_attempt();
    logs.write(0, "three");
    logs.end_attempt(TaskStatus::COMPLETED);
    chunks.extend(block_on(following.try_collect::<Vec<_>>()).expect("it ends by itself"));
    assert_eq!(text(&chunks), "one two three");
}

#[test]
fn a_replica_that_may_lag_does_not_deny_a_task() {
    let code = |node| {
        let logs = Logs { node, epoch: 0 };
        let chunks = logs.open(from(1, 0)).try_collect::<Vec<_>>();
        block_on(chunks).map_err(status_of).expect_err("it has no such task").code()
    };
    let nodes = [start(1, 1), start(2, 1)];
    assert_eq!(nodes.map(code), [RpcStatusCode::NOT_FOUND, RpcStatusCode::UNAVAILABLE]);
}

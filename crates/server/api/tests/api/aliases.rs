use futures::executor::block_on;
use futures::{SinkExt, TryStreamExt};
use grpcio::{MethodType, RpcStatusCode, WriteFlags};
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::{self, at};
use raftgrid_rpc::sink::OpenStream;

use raftgrid_fake_replica::*;

#[test]
fn legacy_clients_of_tasks_are_served_under_their_names() {
    let node = start(1, 1);
    let submitted: SubmitTaskResponse = call(
        &node.client,
        &unary("/raftpb.TaskService/SubmitTask"),
        &submission(b"{\"argv\":[\"true\"]}"),
    )
    .expect("accepted");
    assert!(submitted.get_success() && submitted.get_error_message().is_empty());
    let get = GetTaskRequest { task_id: submitted.get_task_id().to_owned(), ..Default::default() };
    let found: GetTaskResponse =
        call(&node.client, &unary("/raftpb.TaskService/GetTask"), &get).expect("found");
    assert!(found.get_found());
    assert_eq!(found.get_task().get_status(), TaskStatus::PENDING);
    let spec = found.get_task().get_spec();
    assert!(spec.legacy_agents, "an agent of the same kind may run it");
    assert!(spec.retries_given && spec.max_retries == 0, "FAILED is final for legacy clients");
    let listed: ListTasksResponse =
        call(&node.client, &unary("/raftpb.TaskService/ListTasks"), &ListTasksRequest::new())
            .expect("listed");
    assert_eq!(listed.get_tasks().len(), 1);
}

#[test]
fn a_legacy_worker_completes_a_task_without_a_lease_but_only_from_its_own_connection() {
    let node = start(1, 1);
    let task_id =
        node.call(&methods::SUBMIT_TASK, &submission(b"{}")).expect("accepted").take_task_id();
    for name in ["w1", "w2"] {
        let mut described = Node::new();
        described.set_node_id(name.to_owned());
        described.mut_capacity().set_slots(4);
        let register =
            RegisterNode { node: Some(described).into(), boot_nonce: 1, ..RegisterNode::default() };
        let reply = node
            .replica
            .apply(raftgrid_state_machine::command(Command_oneof_kind::register_node(register)));
        assert_eq!(reply.get_outcome(), Outcome::OK, "{}", reply.get_message());
    }
    let mut assign = Assign::new();
    let assignment =
        Assignment { task_id: task_id.clone(), node_id: "w1".to_owned(), ..Default::default() };
    assign.mut_assignments().push(assignment);
    let reply =
        node.replica.apply(raftgrid_state_machine::command(Command_oneof_kind::assign(assign)));
    assert_eq!(reply.get_outcome(), Outcome::OK, "{}", reply.get_message());

    let first = node.other_client();
    let second = node.other_client();
    for (client, name) in [(&first, "w1"), (&second, "w2")] {
        let heartbeat = HeartbeatRequest { node_id: name.to_owned(), ..Default::default() };
        let answer: HeartbeatResponse =
            call(client, &unary("/raftpb.NodeService/Heartbeat"), &heartbeat)
                .expect("acknowledged");
        assert!(answer.get_acknowledged());
        assert_eq!(answer.get_leader_address(), "127.0.0.1:1");
    }
    let mut report = ReportTaskResultRequest::new();
    report.set_task_id(task_id.clone());
    report.set_final_status(TaskStatus::COMPLETED);
    report.set_result_data("{\"ok\":true}".to_owned());
    let path = "/raftpb.NodeService/ReportTaskResult";
    let stale = call::<_, ReportTaskResultResponse>(&second, &unary(path), &report)
        .expect_err("not its task");
    assert_eq!(stale.code(), RpcStatusCode::FAILED_PRECONDITION);
    assert_eq!(reason(&stale), FailureReason::REASON_STALE_LEASE, "{}", stale.message());
    let accepted: ReportTaskResultResponse = call(&first, &unary(path), &report).expect("its task");
    assert!(accepted.get_acknowledged());
    let again: ReportTaskResultResponse =
        call(&first, &unary(path), &report).expect("the same report");
    assert_eq!(again.get_outcome(), ReportOutcome::REPORT_DUPLICATE);
    let get = GetTaskRequest { task_id, ..Default::default() };
    let found = node.call(&methods::GET_TASK, &get).expect("found");
    assert_eq!(found.get_task().get_status(), TaskStatus::COMPLETED);
    assert_eq!(found.get_task().get_result_data(), "{\"ok\":true}");
}

#[test]
fn a_legacy_trainer_gets_a_model_and_sends_a_gradient() {
    let node = start(1, 1);
    node.replica.state().models.insert(String::new(), b"weights".to_vec());
    let get = at::<ModelRequest, ModelChunk>(
        MethodType::ServerStreaming,
        "/api.MLWorkerService/GetModel",
    );
    let metadata = {
        let mut builder = grpcio::MetadataBuilder::new();
        builder.add_str("raftgrid-task", "task-9").expect("a plain key");
        builder.build()
    };
    let stream = node
        .client
        .server_streaming(&get, &ModelRequest::new(), option().headers(metadata))
        .expect("started");
    let chunks: Vec<ModelChunk> = block_on(stream.try_collect()).expect("streamed");
    assert_eq!(
        chunks.iter().flat_map(|chunk| chunk.get_data().to_vec()).collect::<Vec<u8>>(),
        b"weights"
    );
    assert!(node.replica.state().queries[0].may_train);
    assert_eq!(node.replica.state().queries[0].task_id, "task-9");

    let send =
        at::<GradientChunk, Ack>(MethodType::ClientStreaming, "/api.MLWorkerService/SendGradients");
    let (mut sender, receiver) = node.client.open_upload(&send, option()).expect("started");
    for data in [b"grad".to_vec(), b"ient".to_vec()] {
        let chunk = GradientChunk { worker_id: "w1".to_owned(), data, ..Default::default() };
        block_on(sender.send((chunk, WriteFlags::default()))).expect("sent");
    }
    let _ = block_on(sender.close());
    assert!(block_on(receiver).expect("acknowledged").get_success());
    let state = node.replica.state();
    assert_eq!(state.finished[0].1, b"gradient");
    assert_eq!(
        (
            state.gradients[0].worker_id.as_str(),
            f64::from_bits(state.gradients[0].description.weight_bits)
        ),
        ("w1", 1.0)
    );
}

#[test]
fn legacy_clients_of_keys_add_get_watch_and_stat() {
    let node = start(1, 1);
    let mut add =
        AddRequest { key: "greeting".to_owned(), val: "hello".to_owned(), ..Default::default() };
    let added = call::<_, AddResponse>(&node.client, &unary("/Example/Add"), &add).expect("added");
    let get = GetRequest { key: "greeting".to_owned(), linearizable: true, ..Default::default() };
    let got = call::<_, GetResponse>(&node.client, &unary("/Example/Get"), &get).expect("got");
    assert_eq!((got.get_value(), got.get_found()), ("hello", true));
    assert!(added.get_commit_index() > 0 && got.get_read_at_index() >= added.get_commit_index());
    let stats = call::<_, StatResponse>(&node.client, &unary("/Example/Stat"), &StatRequest::new())
        .expect("stats");
    assert!(stats.get_stats().contains("\"keys\":1"), "{}", stats.get_stats());
    let watch =
        WatchRequest { key: "greeting".to_owned(), timeout_seconds: 1, ..Default::default() };
    let path = at::<WatchRequest, WatchResponse>(MethodType::ServerStreaming, "/Example/Watch");
    let stream = node.client.server_streaming(&path, &watch, option()).expect("started");
    let seen: Vec<WatchResponse> = block_on(stream.try_collect()).expect("streamed");
    assert_eq!(seen.iter().map(|one| one.get_value()).collect::<Vec<_>>(), ["hello"]);
    assert_eq!(seen[0].get_current_index(), added.get_commit_index());
    // Legacy clients don't know compare-and-set. If it fails, the answer contains the current
    // value.
    let mut swap = CompareAndSetRequest {
        key: "greeting".to_owned(),
        data: b"bye".to_vec(),
        ..Default::default()
    };
    let refused = node.call(&methods::KV_COMPARE_AND_SET, &swap).expect("answered");
    assert_eq!((refused.get_swapped(), refused.get_data()), (false, &b"hello"[..]));
    swap.set_expected(refused.get_revision());
    assert!(node.call(&methods::KV_COMPARE_AND_SET, &swap).expect("answered").get_swapped());
    add.set_key(String::new());
    let nameless = call::<_, AddResponse>(&node.client, &unary("/raftgrid.v1.KvService/Add"), &add);
    assert_eq!(nameless.expect_err("no key").code(), RpcStatusCode::INVALID_ARGUMENT);
}

//! Calls of all methods of the client port, over gRPC, with the real services, state machine and
//! controllers. Afterwards the invariants hold, and workers can parse or refuse each task.

use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use futures::executor::block_on;
use futures::{SinkExt, TryStreamExt};
use protobuf::Message;
use raftgrid_controllers::{Action, Config, Control};
use raftgrid_fake_replica::{TestServer, option, start};
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_rpc::grpcio::{
    GrpcSlice, Marshaller, MetadataBuilder, Method, MethodType, WriteFlags,
};
use raftgrid_rpc::methods::PATHS;
use raftgrid_rpc::sink::OpenStream;
use raftgrid_rpc::token::{METADATA_KEY, Token, TokenKind};
use raftgrid_state_machine::{MemRows, Rows, Table, check_invariants, command_for};

use crate::choices::Choices;
use crate::messages::{self, FILES};

/// Watches, locks and polls wait for ever. A call that is merely slow loses some coverage.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(20);
const ANNA: &str = "blue/anna";

pub(crate) struct Server {
    pub(crate) node: TestServer,
    /// The rows with which each input begins, and their index.
    start: (MemRows, u64),
    /// The first belongs to a submitter, and the second to a worker.
    pub(crate) tokens: [Token; 2],
    /// The path of each method, the type of its request, and whether it takes several.
    pub(crate) methods: Vec<(&'static str, &'static str, bool)>,
}

static SERVER: LazyLock<Mutex<Server>> = LazyLock::new(|| {
    let node = start(1, 1);
    let tokens = [TokenKind::User, TokenKind::Worker].map(Token::generate);
    fill(&node, &tokens);
    let start = {
        let state = node.replica.state();
        (state.rows.clone(), state.index)
    };
    let mut methods = Vec::new();
    for (file, service) in
        FILES.file.iter().flat_map(|file| file.service.iter().map(move |service| (file, service)))
    {
        for method in service.get_method() {
            let path =
                format!("/{}.{}/{}", file.get_package(), service.get_name(), method.get_name());
            let served =
                PATHS.iter().find(|(known, _)| *known == path && !path.contains("PeerService"));
            methods.extend(
                served.map(|(path, _)| {
                    (*path, method.get_input_type(), method.get_client_streaming())
                }),
            );
        }
    }
    Mutex::new(Server { node, start, tokens, methods })
});

/// Creates a node with a running task, a train job, an array, a schedule and a key. Most are named
/// `x`.
fn fill(node: &TestServer, [user, worker]: &[Token; 2]) {
    let apply = |principal: &str, kind: Kind| {
        let reply = node.replica.apply(command_for(principal, "", kind));
        assert_eq!(reply.outcome, Outcome::OK, "{}", reply.message);
    };
    let mut create = CreateToken::new();
    let mut join = JoinNode::new();
    let mut register = RegisterNode::new();
    let request = create.mut_request();
    request.token_sha256 = user.sha256();
    request.principal = ANNA.into();
    request.role = AccessRole::ROLE_SUBMITTER;
    apply("", Kind::create_token(create));
    join.mut_request().token_sha256 = worker.sha256();
    join.mut_request().node_id = "x".into();
    apply("", Kind::join_node(join));
    register.boot_nonce = 1;
    register.mut_node().node_id = "x".into();
    register.mut_node().mut_capacity().slots = 4;
    apply("", Kind::register_node(register));

    let plain = JobSpec {
        field_type: "command".into(),
        task_data: br#"{"argv":["a"]}"#.to_vec(),
        ..JobSpec::default()
    };
    let mut schedule = PutSchedule::new();
    schedule.set_schedule(Schedule {
        schedule_id: "x".into(),
        cron: "* * * * *".into(),
        ..Schedule::default()
    });
    schedule.mut_schedule().set_job(plain.clone());
    apply(ANNA, Kind::put_schedule(schedule));
    let mut train = JobSpec { name: "x".into(), field_type: "train".into(), ..plain.clone() };
    train.task_data = br#"{"script":"a.py"}"#.to_vec();
    train.set_train(TrainSpec { shards: 2, trainers: 1, rounds: 3, ..TrainSpec::default() });
    let mut array = JobSpec { name: "array".into(), ..plain };
    array.mut_array().count = 3;
    for spec in [train, array] {
        apply(
            ANNA,
            Kind::submit_job(SubmitJob { spec: Some(spec).into(), ..SubmitJob::default() }),
        );
    }
    let task =
        SubmitTaskRequest { task_id: "x".into(), ..raftgrid_fake_replica::submission(b"{}") };
    node.call(&raftgrid_rpc::methods::SUBMIT_TASK, &task).expect("an admin may");
    let key = AddRequest { key: "x".into(), val: "1".into(), ..AddRequest::default() };
    node.call(&raftgrid_rpc::methods::KV_ADD, &key).expect("an admin may");
    lead(node);
}

/// Does the first step of a new leader.
fn lead(node: &TestServer) {
    let rows = node.replica.state().rows.clone();
    let mut control = Control::new(Config::local(), 0);
    control.load(&rows).expect("a leader can load each state");
    while control.load_more(&rows).expect("a leader can load each state") {}
    for action in control.step(1, Vec::new()) {
        if let Action::Propose { commands, .. } = action {
            for command in commands {
                node.replica.apply(command);
            }
        }
    }
}

/// Returns whether the call got a response.
fn call(choices: &mut Choices<'_>, server: &Server) -> bool {
    let (name, request_type, takes_several) = choices.pick(&server.methods);
    let mut headers = MetadataBuilder::new();
    // A caller without a token is an admin.
    if let Some(token) = server.tokens.get(choices.pick(&[2, 0, 1, 0])) {
        let mut header = token.to_header().into_bytes();
        if choices.one_in(8) {
            choices.damage(&mut header);
        }
        let _ = headers.add_str(METADATA_KEY, &String::from_utf8_lossy(&header));
    }
    let ser = |bytes: &Vec<u8>, slice: &mut GrpcSlice| {
        *slice = bytes.clone().into();
        Ok(())
    };
    let req_mar = Marshaller { ser, de: |_| Ok(Vec::new()) };
    let resp_mar = Marshaller { ser, de: |_| Ok(Vec::new()) };
    let method = Method { ty: MethodType::Duplex, name, req_mar, resp_mar };
    let option = option().timeout(TIMEOUT).headers(headers.build());
    let (mut requests, mut responses) =
        server.node.client.open_duplex(&method, option).expect("the channel is open");
    block_on(async {
        for _ in 0..=if takes_several { choices.below(3) } else { 0 } {
            let mut request = messages::encode(choices, request_type, 0);
            if choices.one_in(8) {
                choices.damage(&mut request);
            }
            // After an error, grpcio's sender must not be used again.
            if requests.send((request, WriteFlags::default())).await.is_err() {
                return false;
            }
        }
        let _ = requests.close().await;
        matches!(responses.try_next().await, Ok(Some(_)))
    })
}

pub(crate) fn serve(choices: &mut Choices<'_>) -> bool {
    check_calls(choices, call)
}

/// Makes some calls on a fresh state, and checks the state. Returns whether any `call` has returned
/// true.
pub(crate) fn check_calls(
    choices: &mut Choices<'_>,
    call: fn(&mut Choices<'_>, &Server) -> bool,
) -> bool {
    let server = &*SERVER.lock().expect("a panic ends the run");
    let mut is_served = false;
    let mut state = server.node.replica.state();
    *state = raftgrid_fake_replica::State {
        leader: 1,
        rows: server.start.0.clone(),
        index: server.start.1,
        ..Default::default()
    };
    drop(state);
    for _ in 0..=choices.below(4) {
        is_served |= call(choices, server);
        if server.node.replica.state().index > server.start.1 {
            lead(&server.node);
        }
    }
    let state = server.node.replica.state();
    if state.index > server.start.1 {
        assert_eq!(check_invariants(&state.rows).expect("the rows can be read"), [""; 0]);
        let mut plan = |_: &[u8], row: &[u8]| {
            let task = TaskRow::parse_from_bytes(row).expect("it is a row").take_task();
            let _ = raftgrid_worker::process::task_data::plan(&task.task_type, &task.task_data);
            true
        };
        state.rows.scan(Table::Task, &[], &[], &mut plan).expect("in memory");
    }
    is_served
}

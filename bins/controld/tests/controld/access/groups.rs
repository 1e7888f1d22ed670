//! Users and tasks of one group against the objects of another.

use std::io::Cursor;

use raftgrid_base::SplitMix64;
use raftgrid_client::Upload;
use raftgrid_proto::etcd;
use raftgrid_proto::v1::*;
use raftgrid_rpc::grpcio::RpcStatusCode;
use raftgrid_rpc::methods::*;

use super::caller::{Caller, DENIED, OK};
use super::secured::{Secured, batch, put};
use crate::harness::gradient::{tensor_file, tensors};
use crate::harness::{trainer, wait_for};

const KEY: &str = "groups/b/key";

/// Calls each method, and returns the (name, code) of each.
macro_rules! attempts {
    ($caller:ident; $($rpc:ident: $request:expr,)*) => {
        vec![$((stringify!($rpc), $caller.code(&$rpc, $request))),*]
    };
}

/// Tries to read the objects of group b, and then to destroy them.
fn touch_all(caller: &Caller, task: &str, artifact_id: &str) -> Vec<(&'static str, RpcStatusCode)> {
    attempts! { caller;
        GET_TASK: message!(GetTaskRequest { task_id: task }),
        WATCH_TASK: message!(WatchTaskRequest { task_id: task }),
        EXPLAIN_TASK: message!(ExplainTaskRequest { task_id: task }),
        STREAM_LOGS: message!(StreamLogsRequest { task_id: task }),
        GET_JOB: message!(GetJobRequest { job_id: "job" }),
        WATCH_JOB: message!(WatchJobRequest { job_id: "job" }),
        JOB_CURVES: message!(JobCurvesRequest { job_id: "job" }),
        JOB_LEDGER: message!(JobLedgerRequest { job_id: "job" }),
        JOB_REPLAY: message!(JobReplayRequest { job_id: "job" }),
        JOB_FAILURES: message!(JobFailuresRequest { job_id: "job" }),
        AUDIT_JOB: message!(AuditJobRequest { job_id: "job" }),
        GET_MODEL: message!(ModelRequest { job_id: "job" }),
        GET_ARTIFACT: message!(GetArtifactRequest { artifact: "weights" }),
        GET_ARTIFACT: message!(GetArtifactRequest { artifact: artifact_id }),
        STAT_ARTIFACT: message!(StatArtifactRequest { artifact: "weights" }),
        KV_GET: message!(GetRequest { key: KEY }),
        KV_WATCH: message!(WatchRequest { key: KEY }),
        ETCD_RANGE: message!(etcd::RangeRequest { key: "groups/b/", range_end: "groups/b0" }),
        ETCD_LEADER: message!(etcd::LeaderRequest { name: "groups/b" }),
        NAME_ARTIFACT: message!(NameArtifactRequest { artifact: artifact_id, name: "mine" }),
        KV_ADD: put(KEY),
        KV_COMPARE_AND_SET: message!(CompareAndSetRequest { key: KEY }),
        ETCD_PUT: message!(etcd::PutRequest { key: KEY }),
        ETCD_TXN: nested_put(KEY),
        ETCD_UNLOCK: message!(etcd::UnlockRequest { key: KEY }),
        ETCD_DELETE_RANGE: message!(etcd::DeleteRangeRequest { key: KEY }),
        KV_DELETE: message!(DeleteRequest { key: KEY }),
        SUSPEND_TASK: message!(SuspendTaskRequest { task_id: task }),
        SET_TASK_PRIORITY: message!(SetTaskPriorityRequest { task_id: task }),
        CANCEL_TASK: message!(CancelTaskRequest { task_id: task }),
        RETRY_TASK: message!(RetryTaskRequest { task_id: task }),
        CANCEL_JOB: message!(CancelJobRequest { job_id: "job" }),
        REMOVE_JOB: message!(RemoveJobRequest { job_id: "job" }),
        DELETE_ARTIFACT: message!(DeleteArtifactRequest { artifact: "weights" }),
    }
}

/// Returns a transaction that hides a put in the failure branch of an inner one.
fn nested_put(key: &str) -> etcd::TxnRequest {
    let mut write = etcd::RequestOp::new();
    let mut inner = etcd::RequestOp::new();
    write.set_request_put(message!(etcd::PutRequest { key: key }));
    inner.set_request_txn(message!(etcd::TxnRequest { failure: vec![write] }));
    message!(etcd::TxnRequest { success: vec![inner] })
}

#[test]
fn a_group_cannot_read_or_change_the_objects_of_another() {
    let secured = Secured::single();
    let [anna, bob, sam] =
        ["a/anna", "b/bob", "shared/sam"].map(|principal| secured.submitter(principal));
    let running = secured.run_task(&anna);

    let owner = secured.client(&bob);
    let task = secured.submit(&bob);
    let mut model = Cursor::new(tensor_file(&tensors(&mut SplitMix64::new(1))));
    let upload = message!(Upload { name: "weights", kind: "model" });
    let artifact_id =
        owner.put_artifact(&upload, &mut model, &mut |_, _| ()).expect("it is stored").artifact_id;
    trainer::submit(&owner, "job", &artifact_id, 1);
    wait_for("the model", || trainer::job(&owner, "job").has_model.then_some(()));
    owner.kv_put(KEY, b"secret", "").expect("the key belongs to the group");

    for token in [&anna, &running.task_token, &sam] {
        let caller = secured.caller(token);
        for (name, code) in touch_all(&caller, &task, &artifact_id) {
            assert_eq!(code, DENIED, "{name}");
        }
        assert_eq!(
            caller.code(&ETCD_RANGE, message!(etcd::RangeRequest { key: "\0", range_end: "\0" })),
            DENIED
        );
        let get = SessionCall_oneof_call::get(message!(GetRequest { key: KEY }));
        for call in [SessionCall_oneof_call::put(put(KEY)), get] {
            let answered = caller.call(&SESSION.method, batch([call]));
            assert_eq!(
                answered.expect("it is open").expect("an answer").answers[0].status,
                i32::from(DENIED)
            );
        }
        // An admin who names no job gets the model of the only running one.
        assert_ne!(caller.code(&GET_MODEL, ModelRequest::new()), OK);
        assert_ne!(
            caller.code(&GET_MODEL, message!(ModelRequest { task_id: &running.task_id })),
            OK
        );
    }

    let reader = secured.caller(&secured.user("b/rita", AccessRole::ROLE_READER));
    assert_eq!(reader.code(&KV_GET, message!(GetRequest { key: KEY })), OK);
    assert_eq!(reader.code(&ETCD_TXN, nested_put(KEY)), DENIED);

    for (name, code) in touch_all(&reader.with(&bob).with_short_timeout(), &task, &artifact_id) {
        assert_ne!(code, DENIED, "{name} of the owner");
    }
}

//! What a caller that is confined to one group sees.

use futures::TryStreamExt;
use futures::executor::block_on;
use grpcio::RpcStatusCode;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_rpc::methods;

use crate::users::{User, apply};
use raftgrid_fake_replica::*;
use raftgrid_state_machine::KvWrite;

const ANNA: &str = "a/anna";

/// Gives each of three groups a job with a task, a schedule and an artifact, all named after the
/// group.
fn fill(node: &TestServer) {
    for (principal, name) in [("", "shared"), (ANNA, "a"), ("b/ben", "b")] {
        let mut spec = JobSpec {
            field_type: "command".into(),
            task_data: b"{}".to_vec(),
            ..JobSpec::default()
        };
        let mut schedule =
            Schedule { schedule_id: name.into(), cron: "* * * * *".into(), ..Schedule::default() };
        schedule.set_job(spec.clone());
        let put = PutSchedule { schedule: Some(schedule).into(), ..PutSchedule::default() };
        apply(node, principal, Kind::put_schedule(put));
        spec.name = name.into();
        apply(
            node,
            principal,
            Kind::submit_job(SubmitJob { spec: Some(spec).into(), ..SubmitJob::default() }),
        );
        let mut begin =
            BeginArtifact { name: name.into(), total_bytes: 1, ..BeginArtifact::default() };
        begin.digest = vec![7; 32];
        begin.placement = vec![1];
        let artifact_id = apply(node, principal, Kind::begin_artifact(begin));
        let receipts =
            vec![Receipt { node_id: 1, digest: vec![7; 32], ..Receipt::default() }].into();
        let commit = CommitArtifact { artifact_id, receipts, ..CommitArtifact::default() };
        apply(node, principal, Kind::commit_artifact(commit));
    }
}

#[test]
fn lists_have_only_the_callers_group_also_through_a_follower() {
    let leader = start(1, 1);
    let follower = start(2, 1);
    let mut anna = User::submitter(&leader, ANNA);
    fill(&leader);
    let rows = leader.replica.state().rows.clone();
    follower.replica.state().rows = rows;
    follower.replica.state().others.insert(1, leader.services.forwarded());
    for node in [&leader, &follower] {
        anna.client = node.other_client();
        let tasks =
            anna.call(&methods::LIST_TASKS, &ListTasksRequest::new()).expect("listed").tasks;
        assert_eq!(tasks.iter().map(Task::get_task_id).collect::<Vec<_>>(), ["a"]);
        let jobs = anna.call(&methods::LIST_JOBS, &ListJobsRequest::new()).expect("listed").jobs;
        assert_eq!(jobs.iter().map(Job::get_job_id).collect::<Vec<_>>(), ["a"]);
        let page = ListSchedulesRequest { limit: 1, ..ListSchedulesRequest::default() };
        let page = anna.call(&methods::LIST_SCHEDULES, &page).expect("listed");
        assert_eq!((page.schedules[0].get_schedule_id(), page.next_page_token.len()), ("a", 0));
        let artifacts = |request: ListArtifactsRequest| {
            anna.call(&methods::LIST_ARTIFACTS, &request).expect("listed")
        };
        let all = artifacts(ListArtifactsRequest::new()).artifacts;
        assert_eq!(all.iter().map(ArtifactInfo::get_name).collect::<Vec<_>>(), ["a"]);
        let versions = |name: &str| {
            artifacts(ListArtifactsRequest { name: name.into(), ..Default::default() })
        };
        assert_eq!((versions("a").artifacts.len(), versions("b").artifacts.len()), (1, 0));
        let usage = artifacts(ListArtifactsRequest { usage: true, ..Default::default() }).usage;
        assert_eq!(usage.iter().map(ArtifactUsage::get_principal).collect::<Vec<_>>(), [ANNA]);
        let groups =
            anna.call(&methods::LIST_GROUPS, &ListGroupsRequest::new()).expect("listed").groups;
        assert_eq!(groups.iter().map(GroupInfo::get_group).collect::<Vec<_>>(), ["a"]);
    }
    assert_eq!(
        leader.call(&methods::LIST_JOBS, &ListJobsRequest::new()).expect("listed").jobs.len(),
        3
    );
}

#[test]
fn pages_of_keys_stay_within_the_group() {
    let node = start(1, 1);
    for key in ["a", "groups/a/1", "groups/a/2", "groups/ab/1", "groups/x", "z"] {
        apply(&node, "", KvWrite::put(key, "").into_kind());
    }
    let keys = |user: &User, prefix: &str, token: &str| {
        let mut request = ListRequest {
            prefix: prefix.into(),
            page_token: token.into(),
            ..ListRequest::default()
        };
        request.limit = 1;
        let mut keys: Vec<String> = Vec::new();
        loop {
            let page = user.call(&methods::KV_LIST, &request).expect("listed");
            keys.extend(page.keys.into_iter().map(|key| key.key));
            if page.next_page_token.is_empty() {
                return keys.join(" ");
            }
            assert_eq!(Some(page.next_page_token.as_slice()), keys.last().map(String::as_bytes));
            request.page_token = page.next_page_token;
        }
    };
    let anna = User::submitter(&node, ANNA);
    let sam = User::submitter(&node, "shared/sam");
    assert_eq!(keys(&anna, "", ""), "groups/a/1 groups/a/2");
    assert_eq!(keys(&anna, "groups/a/2", ""), "groups/a/2");
    assert_eq!(keys(&sam, "", ""), "a z");
    assert_eq!(
        [keys(&anna, "groups/ab", ""), keys(&anna, "", "groups/aa"), keys(&sam, "groups/", "")],
        ["", "", ""]
    );
    assert!(
        anna.call(&methods::KV_STAT, &StatRequest::new())
            .expect("served")
            .stats
            .contains("\"keys\":null")
    );
}

#[test]
fn a_quota_refuses_with_a_code_that_clients_do_not_retry() {
    let node = start(1, 1);
    let anna = User::submitter(&node, ANNA);
    anna.call(&methods::SUBMIT_TASK, &submission(b"{}")).expect("accepted");
    let mut request = SetQuotaRequest { group: "a".into(), ..SetQuotaRequest::default() };
    request.mut_quota().open_tasks = 1;
    let group = node.call(&methods::SET_QUOTA, &request).expect("set").take_group();
    assert_eq!((group.get_usage().open_tasks, group.get_quota().open_tasks), (1, 1));
    let refused =
        anna.call(&methods::SUBMIT_TASK, &submission(b"{}")).expect_err("above the quota");
    assert_eq!(refused.code(), RpcStatusCode::FAILED_PRECONDITION);
}

#[test]
fn a_download_of_a_model_tells_the_replica_the_callers_group() {
    let node = start(1, 1);
    let anna = User::submitter(&node, ANNA);
    let stream = anna.client.server_streaming(
        &methods::GET_MODEL.method,
        &ModelRequest::new(),
        anna.option(),
    );
    block_on(stream.expect("started").try_collect::<Vec<_>>()).expect_err("there is no model");
    assert_eq!(node.replica.state().queries[0].group.as_deref(), Some("a"));
    assert!(
        !node.replica.state().queries[0].may_train,
        "a user's download must not change a trainer's round"
    );
}

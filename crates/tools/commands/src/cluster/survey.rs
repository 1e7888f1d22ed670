//! Collects what the replicas know about the cluster. Each question is asked once and needs no
//! quorum. A failure is a part of the result.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use protobuf::Message;
use raftgrid_client::{Client, ClientError};
use raftgrid_proto::v1::{
    Consistency, GetJobRequest, JobPhase, ListJobsRequest, ListNodesRequest, Member,
    MembersRequest, Node, ProofKind, StateResponse, StatsRequest, StatsResponse,
    VerifyLeaderRequest, WhoamiRequest,
};
use raftgrid_rpc::methods::{self as rpc, Rpc};
use raftgrid_rpc::rule::{Need, role_name};
use raftgrid_terminal::failure::Failure;

use crate::context::Context;
use crate::limits::{SURVEY_PAGES_MAX, SURVEY_TIMEOUT};

/// Why a part of the survey is missing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(super) struct NoAnswer(pub(super) String);

pub(super) type Answer<T> = Result<T, NoAnswer>;

pub(super) struct Survey {
    /// One for each endpoint that was given or that a member has.
    pub(super) replicas: Vec<Replica>,
    pub(super) members: Answer<Vec<Member>>,
    /// Whether the leader has proved that a majority follows it.
    pub(super) quorum: Answer<()>,
    pub(super) nodes: Answer<List<Node>>,
    pub(super) trainings: Answer<Vec<Training>>,
    /// The caller uses admin.json, which only one replica accepts.
    pub(super) has_host_token: bool,
}

/// A train job that runs and has nodes.
pub(super) struct Training {
    pub(super) job_id: String,
    /// For how long its newest round has been open.
    pub(super) open_for: Duration,
    /// `None` before the first commit.
    pub(super) last_round: Option<Duration>,
}

pub(super) struct Replica {
    /// None if it doesn't answer and no member has its endpoint.
    pub(super) id: Option<u64>,
    pub(super) endpoint: String,
    pub(super) state: Answer<StateResponse>,
    pub(super) metrics: Answer<Metrics>,
}

pub(super) struct Metrics {
    pub(super) values: BTreeMap<String, f64>,
    /// Bounds of the replica's clock minus this machine's.
    pub(super) clock_offset_ms: RangeInclusive<f64>,
}

impl Metrics {
    fn fetch(client: &Client, endpoint: &str, timeout: Duration) -> Answer<Self> {
        let now_ms = || raftgrid_os::clock::unix_time().as_millis() as f64;
        let asked_ms = now_ms();
        let answer = client
            .call_on(endpoint, &rpc::CLUSTER_STATS, &StatsRequest::new(), timeout)
            .map_err(cause)?;
        Self::from_stats(&answer, asked_ms, now_ms())
    }

    fn from_stats(answer: &StatsResponse, asked_ms: f64, answered_ms: f64) -> Answer<Self> {
        let values: BTreeMap<String, f64> =
            answer.get_stats().iter().map(|stat| (stat.name.clone(), stat.value)).collect();
        let clock_ms = *values
            .get("raftgrid_wall_clock_ms")
            .ok_or_else(|| NoAnswer("it reports no clock".to_owned()))?;
        Ok(Self { values, clock_offset_ms: (clock_ms - answered_ms)..=(clock_ms - asked_ms) })
    }

    pub(super) fn value(&self, name: &str) -> Option<f64> {
        self.values.get(name).copied()
    }
}

pub(super) struct List<T> {
    pub(super) rows: Vec<T>,
    /// The list has more than `SURVEY_PAGES_MAX` pages.
    pub(super) truncated: bool,
}

/// Asks one replica: the leader, or else the one that has applied the most.
pub(super) struct Reader {
    client: Client,
    /// None if no replica answers.
    pub(super) endpoint: Option<String>,
    timeout: Duration,
}

impl Reader {
    pub(super) fn call<Req: Message, Resp: Message + Unpin>(
        &self,
        rpc: &Rpc<Req, Resp>,
        request: &Req,
    ) -> Answer<Resp> {
        let endpoint =
            self.endpoint.as_deref().ok_or_else(|| NoAnswer("no replica answers".to_owned()))?;
        self.client.call_on(endpoint, rpc, request, self.timeout).map_err(cause)
    }
}

/// Reads a list. `page` returns the rows for a token, and the next token.
pub(super) fn read_pages<T>(
    mut page: impl FnMut(Vec<u8>) -> Answer<(Vec<T>, Vec<u8>)>,
) -> Answer<List<T>> {
    let mut rows = Vec::new();
    let mut token = Vec::new();
    for _ in 0..SURVEY_PAGES_MAX {
        let (more, next) = page(token)?;
        rows.extend(more);
        if next.is_empty() {
            return Ok(List { rows, truncated: false });
        }
        token = next;
    }
    Ok(List { rows, truncated: true })
}

/// Returns the error without the client's advice.
fn cause(error: ClientError) -> NoAnswer {
    NoAnswer(match error {
        ClientError::Unavailable { cause, .. } | ClientError::Deadline(cause) => cause,
        other => other.to_string(),
    })
}

fn best_endpoint(states: &[(String, Result<StateResponse, ClientError>)]) -> Option<String> {
    let answers =
        states.iter().filter_map(|(endpoint, state)| Some((endpoint, state.as_ref().ok()?)));
    let best = answers.max_by_key(|(_, state)| {
        ((state.get_role() == "leader").then_some(state.term), state.applied_index)
    });
    best.map(|(endpoint, _)| endpoint.clone())
}

/// The endpoint of each replica, and its answer.
type States = Vec<(String, Result<StateResponse, ClientError>)>;

/// Asks each replica for its state. Fails if none answers and the caller's access is the reason.
pub(super) fn ask_states(client: &Client) -> Result<States, Failure> {
    let mut states = client.cluster_states();
    let is_refusal = |error: &ClientError| {
        matches!(error, ClientError::Denied(_)) || error.handshake_problem().is_some()
    };
    let refused = states.iter().position(|(_, state)| state.as_ref().is_err_and(is_refusal));
    match refused.filter(|_| states.iter().all(|(_, state)| state.is_err())) {
        Some(at) => Err(states.swap_remove(at).1.expect_err("it has refused").into()),
        None => Ok(states),
    }
}

/// An access file keeps the addresses of replicas that have left. Those of the command line count.
pub(super) fn drop_former_members(context: &Context, members: &[Member], states: &mut States) {
    if members.is_empty() || context.global.given_endpoints().is_ok_and(|given| given.is_some()) {
        return;
    }
    states.retain(|(endpoint, state)| {
        members.iter().any(|member| match state {
            Ok(state) => state.node_id == member.node_id,
            Err(_) => member.client_address == *endpoint,
        })
    });
}

fn read_trainings(reader: &Reader) -> Answer<Vec<Training>> {
    let consistency = Consistency::LOCAL;
    let jobs = read_pages(|page_token| {
        let request =
            ListJobsRequest { consistency, page_token, newest_first: true, ..Default::default() };
        let mut page = reader.call(&rpc::LIST_JOBS, &request)?;
        page.jobs.retain(|job| job.phase == JobPhase::JOB_RUNNING && job.get_spec().has_train());
        Ok((page.take_jobs().into_vec(), page.take_next_page_token()))
    })?;
    let mut trainings = Vec::new();
    for job_id in jobs.rows.into_iter().map(|job| job.job_id) {
        let request = GetJobRequest { job_id: job_id.clone(), consistency, ..Default::default() };
        let answer = reader.call(&rpc::GET_JOB, &request)?;
        let job = answer.get_job();
        if answer.has_round() && job.waiting_task.is_empty() {
            let since = Duration::from_millis(answer.get_round().since_ms);
            let parts = job.last_round_times.as_ref().map(raftgrid_proto::round_times::parts);
            trainings.push(Training {
                job_id,
                open_for: raftgrid_os::clock::unix_time().saturating_sub(since),
                last_round: parts
                    .map(|parts| parts.iter().map(|(_, ms)| Duration::from_millis(*ms)).sum()),
            });
        }
    }
    Ok(trainings)
}

/// Surveys the cluster. The reader serves further questions. Fails only if the caller isn't allowed
/// to.
pub(super) fn collect(context: &Context, client: Client) -> Result<(Survey, Reader), Failure> {
    let timeout = context.global.timeout().min(SURVEY_TIMEOUT);
    let mut states = ask_states(&client)?;
    let mut reader = Reader { client, endpoint: best_endpoint(&states), timeout };

    let caller = reader
        .call(&rpc::WHOAMI, &WhoamiRequest::new())
        .ok()
        .map(|mut answer| answer.take_identity());
    if let Some(caller) = caller.as_ref().filter(|caller| !Need::Operate.is_met_by(caller.role)) {
        let cause = format!(
            "not allowed: this needs the role operator, and yours is {}",
            role_name(caller.role)
        );
        return Err(Failure::new(cause, "gridctl cluster status"));
    }
    let has_host_token = caller.is_some_and(|caller| caller.proof == ProofKind::PROOF_HOST_TOKEN);

    let request = MembersRequest { consistency: Consistency::LOCAL, ..MembersRequest::default() };
    let members = reader
        .call(&rpc::CLUSTER_MEMBERS, &request)
        .map(|mut answer| answer.take_members().into_vec());
    let known = members.as_deref().unwrap_or_default();
    // The endpoints of the command line may name only some of the members.
    let has_answered = |id: u64| {
        states.iter().any(|(_, state)| state.as_ref().is_ok_and(|state| state.node_id == id))
    };
    let others = known.iter().filter(|member| !has_answered(member.node_id));
    reader
        .client
        .learn(&others.map(|member| member.get_client_address().to_owned()).collect::<Vec<_>>());
    if reader.client.endpoints().len() > states.len() {
        states = reader.client.cluster_states();
        reader.endpoint = best_endpoint(&states);
    }

    drop_former_members(context, known, &mut states);

    let quorum = reader.call(&rpc::CLUSTER_VERIFY_LEADER, &VerifyLeaderRequest::new()).map(drop);
    let nodes = read_pages(|token| {
        let request = ListNodesRequest {
            consistency: Consistency::LOCAL,
            page_token: token,
            ..Default::default()
        };
        let mut page = reader.call(&rpc::LIST_NODES, &request)?;
        Ok((page.take_nodes().into_vec(), page.take_next_page_token()))
    });

    let mut replicas = Vec::new();
    for (endpoint, state) in states {
        let state = state.map_err(cause);
        let (id, metrics) = match &state {
            Ok(state) => (Some(state.node_id), Metrics::fetch(&reader.client, &endpoint, timeout)),
            Err(cause) => {
                let member = known.iter().find(|member| member.get_client_address() == endpoint);
                (member.map(|member| member.node_id), Err(cause.clone()))
            }
        };
        replicas.push(Replica { id, endpoint, state, metrics });
    }
    replicas.sort_by_key(|replica| replica.id);
    let trainings = read_trainings(&reader);
    Ok((Survey { replicas, members, quorum, nodes, trainings, has_host_token }, reader))
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftgrid_proto::v1::Stat;

    #[test]
    fn the_time_of_the_call_bounds_the_offset_of_the_clock() {
        let mut answer = StatsResponse::new();
        assert!(Metrics::from_stats(&answer, 10.0, 13.0).is_err(), "the clock is missing");
        answer.stats.push(Stat {
            name: "raftgrid_wall_clock_ms".to_owned(),
            value: 60.0,
            ..Stat::default()
        });
        assert_eq!(
            Metrics::from_stats(&answer, 10.0, 13.0).expect("a clock").clock_offset_ms,
            47.0..=50.0
        );
    }
}

//! Judges a survey. This code is pure: it asks no replica and reads no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use indicatif::HumanBytes;
use raftgrid_proto::node_labels::{ONLY_BECAUSE, ONLY_FOR};
use raftgrid_proto::v1::{Eligibility, Member, Node, NodeStatus, StateResponse};
use serde::Serialize;

use super::survey::{Metrics, Replica, Survey, Training};

/// Committed entries that a replica may have left to apply.
const LAG_ENTRIES_MAX: u64 = 10_000;
/// Half of the difference at which a worker becomes unhealthy, because two clocks may be wrong in
/// opposite directions.
const CLOCK_OFFSET_MS_MAX: f64 = 5_000.0;
/// Twice the default of `disk.low_water_bytes`.
const DISK_FREE_BYTES_MIN: f64 = 1024.0 * 1024.0 * 1024.0;
/// The limit of `/healthz`.
const FSYNC_SECONDS_MAX: f64 = 5.0;
const CERTIFICATE_DAYS_MIN: f64 = 30.0;
const OPEN_FILES_SHARE_MAX: f64 = 0.8;
/// A round is stalled after so many times the duration of the one before, but not before
/// `STALL_MIN`.
const STALL_FACTOR: u32 = 10;
const STALL_MIN: Duration = Duration::from_secs(30);
const FIRST_ROUND_MAX: Duration = Duration::from_secs(30 * 60);
/// Findings that one line names.
const FINDINGS_MAX: usize = 5;

const REPAIR_REPLICAS: &str = "repair the replicas first";

/// Ordered from good to bad.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Status {
    Ok,
    /// The cluster works, but it lacks something.
    Warning,
    /// Data for the check are missing.
    Unknown,
    Problem,
}

#[derive(Debug, Serialize)]
pub(super) struct Check {
    pub(super) check: &'static str,
    pub(super) status: Status,
    pub(super) finding: String,
    /// Empty if the status is `Ok`.
    pub(super) advice: String,
}

struct Finding {
    status: Status,
    text: String,
    advice: String,
}

fn ok(text: impl Into<String>) -> Finding {
    Finding { status: Status::Ok, text: text.into(), advice: String::new() }
}

fn warning(text: impl Into<String>, advice: &str) -> Finding {
    Finding { status: Status::Warning, text: text.into(), advice: advice.to_owned() }
}

fn unknown(text: impl Into<String>, advice: &str) -> Finding {
    Finding { status: Status::Unknown, text: text.into(), advice: advice.to_owned() }
}

fn problem(text: impl Into<String>, advice: &str) -> Finding {
    Finding { status: Status::Problem, text: text.into(), advice: advice.to_owned() }
}

/// Returns all checks. Causes come before their effects.
pub(super) fn judge(survey: &Survey) -> Vec<Check> {
    vec![
        summarize("quorum", vec![quorum(survey)]),
        summarize("replicas", replicas(survey)),
        summarize("redundancy", redundancy(survey)),
        summarize("lag", lag(survey)),
        summarize("state", state(survey)),
        summarize("versions", versions(survey)),
        summarize("clocks", from_metrics(survey, clock)),
        summarize("disks", disks(survey)),
        summarize("artifacts", from_metrics(survey, artifacts)),
        summarize("certificates", from_metrics(survey, certificate)),
        summarize("access", from_metrics(survey, access)),
        summarize("secrets", from_metrics(survey, secrets)),
        summarize("limits", from_metrics(survey, open_files)),
        summarize("workers", workers(survey)),
        summarize("jobs", jobs(survey)),
    ]
}

fn jobs(survey: &Survey) -> Vec<Finding> {
    let trainings = match &survey.trainings {
        Ok(trainings) => trainings,
        Err(cause) => return vec![unknown(format!("no list of jobs ({cause})"), REPAIR_REPLICAS)],
    };
    let mut findings = vec![ok("no training is stalled")];
    for Training { job_id, open_for, last_round } in trainings {
        let limit = last_round.map_or(FIRST_ROUND_MAX, |last| STALL_MIN.max(last * STALL_FACTOR));
        if *open_for > limit {
            findings.push(problem(
                format!("job {job_id} has committed no round for {} s", open_for.as_secs()),
                &format!("gridctl job describe {job_id}"),
            ));
        }
    }
    findings
}

/// Keeps the findings with the worst status. A check without findings had no replica to look at.
fn summarize(check: &'static str, mut findings: Vec<Finding>) -> Check {
    if findings.is_empty() {
        findings.push(unknown("no replica answers", REPAIR_REPLICAS));
    }
    let status = findings.iter().map(|finding| finding.status).fold(Status::Ok, Status::max);
    findings.retain(|finding| finding.status == status);
    let mut texts: Vec<String> =
        findings.iter().take(FINDINGS_MAX).map(|finding| finding.text.clone()).collect();
    if findings.len() > FINDINGS_MAX {
        texts.push(format!("and {} more", findings.len() - FINDINGS_MAX));
    }
    let advice: BTreeSet<&str> =
        findings.iter().take(FINDINGS_MAX).map(|finding| finding.advice.as_str()).collect();
    // Some texts come from other machines.
    let finding = texts.join(", ").replace(char::is_control, " ");
    Check {
        check,
        status,
        finding,
        advice: Vec::from_iter(advice).join("; ").replace(char::is_control, " "),
    }
}

fn name(replica: &Replica) -> String {
    replica.id.map_or_else(|| replica.endpoint.clone(), |id| format!("replica {id}"))
}

fn states(survey: &Survey) -> Vec<&StateResponse> {
    survey.replicas.iter().filter_map(|replica| replica.state.as_ref().ok()).collect()
}

fn quorum(survey: &Survey) -> Finding {
    match &survey.quorum {
        Ok(()) => ok("a majority follows the leader"),
        Err(cause) => problem(
            format!("no leader has a majority ({cause})"),
            "start the stopped replicas and check their network; if they are lost for good, \
             gridctl cluster recover",
        ),
    }
}

fn replicas(survey: &Survey) -> Vec<Finding> {
    let members = survey.members.as_deref().unwrap_or_default();
    let is_non_member =
        |id: u64| survey.members.is_ok() && members.iter().all(|member| member.node_id != id);
    let mut findings = Vec::new();
    for replica in &survey.replicas {
        let name = name(replica);
        findings.push(match &replica.state {
            Err(cause) if survey.has_host_token => unknown(
                format!("{name} was not checked ({cause})"),
                "an access file from gridctl user add",
            ),
            Err(cause) => problem(
                format!("{name} doesn't answer ({cause})"),
                "start it and read its log; if it is lost for good, gridctl member invite for a \
                 new one, and then gridctl member rm",
            ),
            Ok(state) if is_non_member(state.node_id) => problem(
                format!("{name} is not a member"),
                "gridctl member add, or remove it from the endpoints",
            ),
            Ok(state) if state.leader_id == 0 => problem(
                format!("{name} knows no leader"),
                "check that the replicas reach each other's Raft ports",
            ),
            Ok(state) => ok(format!("{name} is {}", state.get_role())),
        });
    }
    for member in members
        .iter()
        .filter(|member| survey.replicas.iter().all(|it| it.id != Some(member.node_id)))
    {
        let text = format!("replica {} is not at any known address", member.node_id);
        findings.push(problem(text, "start it, and add its address to --endpoints"));
    }
    if let Err(cause) = &survey.members {
        findings.push(unknown(
            format!("failed to list the members ({cause})"),
            "the same command again",
        ));
    }
    findings
}

fn redundancy(survey: &Survey) -> Vec<Finding> {
    let Ok(members) = &survey.members else { return Vec::new() };
    let voters = voters(members);
    let spare = voters.saturating_sub(1) / 2;
    vec![match redundancy_warning(members) {
        Some(text) => warning(text, "gridctl member invite"),
        None => ok(format!("{spare} of the {voters} replicas may be away")),
    }]
}

fn voters(members: &[Member]) -> usize {
    members.iter().filter(|member| member.role != "learner").count()
}

/// Says what a cluster with so few replicas lacks.
pub(crate) fn redundancy_warning(members: &[Member]) -> Option<String> {
    let when = match (voters(members), members.len()) {
        (1, 1) => "with one replica, all is lost with that machine's disk",
        (1, _) => "the second replica keeps a copy, but a training waits while the first is away",
        (2, _) => "with two replicas, a training waits while either machine is away",
        _ => return None,
    };
    Some(format!("{when}; three replicas avoid this"))
}

fn lag(survey: &Survey) -> Vec<Finding> {
    let states = states(survey);
    let committed = states.iter().map(|state| state.commit_index).max().unwrap_or(0);
    let mut findings = Vec::new();
    for state in states {
        let behind = committed.saturating_sub(state.applied_index);
        let text = format!("replica {} is {behind} entries behind", state.node_id);
        findings.push(if behind > LAG_ENTRIES_MAX {
            problem(text, "wait if it has just started; otherwise check its disk and network")
        } else {
            ok(text)
        });
    }
    findings
}

fn state(survey: &Survey) -> Vec<Finding> {
    let states = states(survey);
    let mut findings = Vec::new();
    for (at, one) in states.iter().enumerate() {
        for other in &states[at + 1..] {
            let both = format!("replicas {} and {}", one.node_id, other.node_id);
            let digests = [one.get_state_digest(), other.get_state_digest()];
            // A replica that fails to read its digest sends none.
            let comparable =
                one.applied_index == other.applied_index && digests.iter().all(|it| !it.is_empty());
            if one.get_cluster_id() != other.get_cluster_id() {
                let text = format!("{both} belong to different clusters");
                findings.push(problem(
                    text,
                    "check the endpoints, and the data directory of each replica",
                ));
            } else if comparable && digests[0] != digests[1] {
                let text = format!("{both} have different states at index {}", one.applied_index);
                findings.push(problem(text, "keep all data directories, and report this as a bug"));
            }
        }
    }
    if !states.is_empty() {
        findings.push(ok("no replica contradicts another"));
    }
    findings
}

fn versions(survey: &Survey) -> Vec<Finding> {
    let mut releases: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for state in states(survey) {
        releases.entry(state.get_version()).or_default().0 += 1;
    }
    // Legacy agents have no version.
    let counts =
        |node: &&Node| node.get_status() == NodeStatus::HEALTHY && !node.get_version().is_empty();
    for node in survey.nodes.iter().flat_map(|nodes| &nodes.rows).filter(counts) {
        releases.entry(node.get_version()).or_default().1 += 1;
    }
    let mut findings = Vec::new();
    for (release, (replicas, workers)) in &releases {
        let text = format!("{release} (replicas: {replicas}, workers: {workers})");
        findings.push(if releases.len() > 1 {
            problem(
                text,
                "finish the upgrade; gridctl cluster status and gridctl node ls -o \
                           json show the versions",
            )
        } else {
            ok(text)
        });
    }
    findings
}

/// Applies `judge` to the name and the metrics of each replica. It returns None if a value is
/// missing.
fn from_metrics(survey: &Survey, judge: fn(&str, &Metrics) -> Option<Finding>) -> Vec<Finding> {
    let finding = |replica: &Replica| {
        let name = name(replica);
        match &replica.metrics {
            Ok(metrics) => judge(&name, metrics).unwrap_or_else(|| {
                unknown(format!("{name} doesn't report it"), "check it on that machine")
            }),
            Err(_) if replica.state.is_err() => {
                unknown(format!("{name} doesn't answer"), REPAIR_REPLICAS)
            }
            Err(cause) => {
                unknown(format!("no metrics of {name} ({cause})"), "read its log, or upgrade it")
            }
        }
    };
    survey.replicas.iter().map(finding).collect()
}

/// Reports only a difference that a slow answer can't explain.
fn clock(name: &str, metrics: &Metrics) -> Option<Finding> {
    let ahead = *metrics.clock_offset_ms.start();
    let behind = -*metrics.clock_offset_ms.end();
    let advice =
        "synchronize the clocks of the replicas and of this machine, for example with chrony";
    Some(if ahead > CLOCK_OFFSET_MS_MAX {
        problem(
            format!("{name} is at least {:.0} s ahead of this machine", (ahead / 1e3).floor()),
            advice,
        )
    } else if behind > CLOCK_OFFSET_MS_MAX {
        problem(
            format!("{name} is at least {:.0} s behind this machine", (behind / 1e3).floor()),
            advice,
        )
    } else {
        ok(format!("{name} agrees with this machine"))
    })
}

const FREE_DISK: &str =
    "enlarge the disk, or delete data with gridctl job rm and gridctl artifact rm";

fn disks(survey: &Survey) -> Vec<Finding> {
    let mut findings = from_metrics(survey, disk);
    for state in states(survey).into_iter().filter(|state| state.lacks_disk_space) {
        findings.push(problem(format!("replica {} refuses new data", state.node_id), FREE_DISK));
    }
    findings
}

fn disk(name: &str, metrics: &Metrics) -> Option<Finding> {
    let free = metrics.value("raftgrid_disk_free_bytes")?;
    let fsync = metrics.value("raftgrid_log_fsync_age_seconds")?;
    let text = format!("{name} has {} free", HumanBytes(free as u64));
    Some(if fsync > FSYNC_SECONDS_MAX {
        problem(
            format!("an fsync of {name} has hung for {fsync:.0} s"),
            "check the disk and the kernel's log",
        )
    } else if free < DISK_FREE_BYTES_MIN {
        problem(text, FREE_DISK)
    } else {
        ok(text)
    })
}

/// A replica repairs its file within seconds, if the others have enough good fragments.
fn artifacts(name: &str, metrics: &Metrics) -> Option<Finding> {
    let count = metrics.value("raftgrid_corrupt_artifacts_count")?;
    Some(if count > 0.0 {
        problem(
            format!("{name} has missing or corrupt files (artifacts: {count})"),
            "start all replicas; if the problem remains, an artifact may be lost: read the \
             replica's log",
        )
    } else if metrics.value("raftgrid_mirror_failing_state") == Some(1.0) {
        problem(format!("{name} fails to copy artifacts to the mirror"), "read the replica's log")
    } else {
        ok(format!("{name} knows of no corrupt file"))
    })
}

fn certificate(name: &str, metrics: &Metrics) -> Option<Finding> {
    if metrics.value("raftgrid_peer_certificate_refused_state").is_some_and(|refused| refused > 0.0)
    {
        let text = format!("{name} can't use its certificate files, so it can't restart");
        return Some(problem(
            text,
            "copy the files again; the replica's log names the file and the cause",
        ));
    }
    let advice = "renew it with gridctl cluster certs";
    Some(
        match metrics
            .value("raftgrid_peer_certificate_left_seconds")
            .map(|seconds| seconds / 86_400.0)
        {
            None => ok(format!("{name} doesn't use TLS")),
            Some(days) if days <= 0.0 => {
                problem(format!("the certificate of {name} has expired"), advice)
            }
            Some(days) if days < CERTIFICATE_DAYS_MIN => {
                problem(format!("the certificate of {name} expires in {days:.1} days"), advice)
            }
            Some(days) => ok(format!("{name} has {days:.0} days left")),
        },
    )
}

fn access(name: &str, metrics: &Metrics) -> Option<Finding> {
    Some(if metrics.value("raftgrid_insecure_state")? > 0.0 {
        problem(
            format!("{name} runs with --insecure"),
            "give it certificates, and start it without --insecure",
        )
    } else {
        ok(format!("{name} runs without --insecure"))
    })
}

fn secrets(name: &str, metrics: &Metrics) -> Option<Finding> {
    Some(if metrics.value("raftgrid_secrets_key_state")? > 0.0 {
        ok(format!("{name} has a key for secrets"))
    } else {
        warning(format!("{name} has no key for secrets"), "controld --secrets-key-file")
    })
}

fn open_files(name: &str, metrics: &Metrics) -> Option<Finding> {
    let open = metrics.value("raftgrid_process_open_fds_count")?;
    let limit = metrics.value("raftgrid_process_max_fds_count")?;
    let text = format!("{name} has {open} of {limit} files open");
    Some(if open > limit * OPEN_FILES_SHARE_MAX {
        problem(text, "raise LimitNOFILE in its systemd unit, and restart it")
    } else {
        ok(text)
    })
}

fn workers(survey: &Survey) -> Vec<Finding> {
    let nodes = match (&survey.quorum, &survey.nodes) {
        (Err(_), _) => {
            return vec![unknown("only a leader knows the health of workers", REPAIR_REPLICAS)];
        }
        (_, Err(cause)) => {
            return vec![unknown(
                format!("failed to list the workers ({cause})"),
                "gridctl node ls",
            )];
        }
        (_, Ok(nodes)) => nodes,
    };
    let healthy = nodes.rows.iter().filter(|node| node.get_status() == NodeStatus::HEALTHY).count();
    let mut findings = vec![ok(format!("{healthy} of {} are healthy", nodes.rows.len()))];
    if nodes.rows.is_empty() {
        findings.push(warning("there is no worker, so no job can run", "gridctl node invite"));
    }
    for node in nodes.rows.iter().filter(|node| node.unable.iter().any(|it| it == "train")) {
        findings.push(warning(
            format!("{} can't train: it has no Python with the package raftgrid", node.node_id),
            "install the wheel there, and name that Python with --python",
        ));
    }
    for node in &nodes.rows {
        let label = |key| node.labels.iter().find(|it| it.key == key).map(|it| &it.value);
        if let Some((owner, why)) = label(ONLY_FOR).zip(label(ONLY_BECAUSE)) {
            findings.push(warning(
                format!("{} runs only the tasks of {owner}: {why}", node.node_id),
                "allow user namespaces there, or use Linux 5.19 or newer with Landlock",
            ));
        }
    }
    if nodes.truncated {
        findings.push(unknown(
            format!("only the first {} workers were checked", nodes.rows.len()),
            "gridctl node ls",
        ));
    }
    // An operator has already taken a cordoned or drained worker out of service.
    let in_service =
        nodes.rows.iter().filter(|node| node.get_eligibility() == Eligibility::ELIGIBLE);
    // Workers come and go. One that is only silent disappears by itself.
    for node in in_service.filter(|node| {
        node.status == NodeStatus::UNHEALTHY && (!node.problem.is_empty() || healthy == 0)
    }) {
        let cause = if node.get_problem().is_empty() {
            "it sends no heartbeats"
        } else {
            node.get_problem()
        };
        let text = format!("{} is unhealthy ({cause})", node.get_node_id());
        findings.push(problem(
            text,
            &format!("repair or start it, or gridctl node cordon {}", node.get_node_id()),
        ));
    }
    findings
}

#[cfg(test)]
#[path = "checks_tests.rs"]
mod tests;

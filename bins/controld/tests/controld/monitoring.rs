//! The alert rules and the dashboard in docs/monitoring, against the metrics of a real replica.

use std::process::Command;

use raftgrid_rpc::grpcio::RpcStatusCode;
use serde_json::Value;

use crate::harness::{Cluster, certs, checkout, program, wait_for};

/// Labels that Prometheus adds to each series.
const TARGET_LABELS: [&str; 3] = ["job", "instance", "cluster"];

/// A PromQL expression, and the text that shows labels of its result: a summary or a legend.
struct Query {
    expression: String,
    text: String,
}

fn read(path: &str) -> String {
    std::fs::read_to_string(checkout().join("docs").join(path)).expect("it is in the checkout")
}

/// Returns the name and the query of each alert.
fn alerts() -> Vec<(String, Query)> {
    let alert = |rule: &str| {
        let field = |key: &str| {
            rule.lines().find_map(|line| line.trim().strip_prefix(key)).expect(key).to_owned()
        };
        let name = rule.lines().next().unwrap_or_default().to_owned();
        (name, Query { expression: field("expr: "), text: field("summary: ") })
    };
    read("monitoring/alerts.yml").split("- alert: ").skip(1).map(alert).collect()
}

/// Collects the queries at any depth, because a collapsed row contains its panels.
fn collect_queries(value: &Value, found: &mut Vec<Query>) {
    if let Some(expression) = value["expr"].as_str() {
        let text = value["legendFormat"].as_str().unwrap_or_default().to_owned();
        found.push(Query { expression: expression.to_owned(), text });
    }
    for child in ["panels", "targets"].into_iter().filter_map(|key| value[key].as_array()).flatten()
    {
        collect_queries(child, found);
    }
}

/// Returns each part of `text` between `open` and the next `close`.
fn between<'a>(text: &'a str, open: &str, close: &str) -> Vec<&'a str> {
    text.split(open).skip(1).filter_map(|rest| Some(rest.split_once(close)?.0)).collect()
}

/// Checks that `metrics` has each metric, label and label value that the query names.
fn check(query: &Query, metrics: &str) -> Result<(), String> {
    let selectors: Vec<_> =
        query.expression.split('}').filter_map(|part| part.split_once('{')).collect();
    let names =
        query.expression.matches("raftgrid_").count() + query.expression.matches("up{").count();
    if selectors.is_empty() || selectors.len() != names {
        return Err(
            "each metric must be `up` or begin with `raftgrid_`, and have labels in braces"
                .to_owned(),
        );
    }
    let has = |series: &[&str], text: &str| {
        series
            .iter()
            .any(|line| line.contains(&format!("{{{text}")) || line.contains(&format!(",{text}")))
    };
    let mut selected: Vec<&str> = Vec::new();
    for (before, matchers) in selectors {
        let name = before.rsplit([' ', '(']).next().unwrap_or_default();
        let series: Vec<&str> =
            metrics.lines().filter(|line| line.split(['{', ' ']).next() == Some(name)).collect();
        if series.is_empty() && name != "up" {
            return Err(format!("no metric {name}"));
        }
        // node_exporter serves these, in a job with any name.
        if name.starts_with("raftgrid_backup_") && matchers.is_empty() {
            selected.extend(series);
            continue;
        }
        if !matchers.starts_with("job=\"controld\"") {
            return Err(format!("{name} is not limited to the job controld"));
        }
        for matcher in matchers.split(',').map(str::trim) {
            let label = matcher.split(['=', '!']).next().unwrap_or_default();
            if TARGET_LABELS.contains(&label) {
                continue;
            }
            for value in matcher.split('"').nth(1).unwrap_or_default().split('|') {
                // The series of a status code appears with the first call that gets it.
                let is_code = (0..=16_i32)
                    .any(|code| RpcStatusCode::from(code).to_string() == format!("{code}-{value}"));
                let wanted = if label == "code" && is_code {
                    "code=".to_owned()
                } else {
                    format!("{label}=\"{value}\"")
                };
                if !has(&series, &wanted) {
                    return Err(format!("{name} has no {wanted}"));
                }
            }
        }
        selected.extend(series);
    }
    let lists = [" by (", " on (", " without (", " ignoring ("]
        .map(|open| between(&query.expression, open, ")"));
    let shown = between(&query.text, "{{", "}}");
    for label in lists.iter().flatten().chain(&shown).flat_map(|list| list.split(',')) {
        let label = label.trim().trim_start_matches("$labels.");
        if !TARGET_LABELS.contains(&label) && !has(&selected, &format!("{label}=")) {
            return Err(format!("no label {label}"));
        }
    }
    Ok(())
}

/// The file that a schedule of backups writes for node_exporter.
fn backup_metrics(cluster: &Cluster) -> String {
    let folder = tempfile::tempdir().expect("a directory");
    let mut command = Command::new(program("gridctl"));
    command
        .args("cluster backup backups --every 1h --keep 1 --metrics-file backup.prom".split(' '));
    command
        .args(["--endpoints", &cluster.endpoints().join(",")])
        .current_dir(folder.path())
        .env("TMPDIR", folder.path());
    let _schedule = cluster.spawn("backup", &mut command);
    wait_for("the metrics of backups", || {
        std::fs::read_to_string(folder.path().join("backup.prom")).ok()
    })
}

#[test]
fn alerts_and_dashboard_use_only_metrics_and_labels_that_a_replica_serves() {
    // Certificates, the mirror and an identity provider add some metrics.
    let (mut cluster, _) = certs::prepare(2);
    let mirror = format!("file://{}", cluster.dir.path().display());
    for replica in &mut cluster.replicas {
        replica.flags.extend(["--mirror".to_owned(), mirror.clone()]);
    }
    crate::jwt::use_provider(&mut cluster);
    cluster.start_all();
    let metrics = wait_for("the metrics of a leader", || {
        Some(cluster.metrics(cluster.leader()).0)
            .filter(|text| text.contains("raftgrid_peer_lag_entries{"))
    });
    // Only a faulty node has this series. The test of `train_metrics` expects the same line.
    let faulty_node = r#"raftgrid_train_faulty_node_state{job_id="job-1",node="gpu-3"} 1.0"#;
    let metrics = [metrics, backup_metrics(&cluster), faulty_node.to_owned()].join("\n");

    let mut queries = Vec::new();
    collect_queries(
        &serde_json::from_str(&read("monitoring/dashboard.json")).expect("it is JSON"),
        &mut queries,
    );
    assert!(!queries.is_empty(), "the dashboard has no queries");
    queries.extend(alerts().into_iter().map(|(_, query)| query));
    for query in &queries {
        assert_eq!(check(query, &metrics), Ok(()), "{}", query.expression);
    }

    for (expression, text, error) in [
        (r#"raftgrid_terms{job="controld"}"#, "", "no metric raftgrid_terms"),
        (
            r#"raftgrid_jobs_count{job="controld", phase="completed"}"#,
            "",
            r#"has no phase="completed""#,
        ),
        (
            r#"raftgrid_jobs_count{job="controld", state=~"completed|gone"}"#,
            "",
            r#"has no state="gone""#,
        ),
        (
            r#"raftgrid_calls_total{job="controld", code="EXHAUSTED"}"#,
            "",
            r#"has no code="EXHAUSTED""#,
        ),
        (r#"max by (peer) (raftgrid_term{job="controld"})"#, "", "no label peer"),
        (r#"raftgrid_term{job="controld"}"#, "{{ $labels.peer }}", "no label peer"),
        (r#"raftgrid_term{job="controld"} - raftgrid_terms"#, "", "labels in braces"),
    ] {
        let wrong = Query { expression: expression.to_owned(), text: text.to_owned() };
        assert!(check(&wrong, &metrics).is_err_and(|found| found.contains(error)), "{expression}");
    }
}

#[test]
fn each_alert_has_instructions_and_a_test() {
    let names: Vec<String> = alerts().into_iter().map(|(name, _)| name).collect();
    assert!(!names.is_empty());
    assert_eq!(between(&read("how-to/monitor.md"), "\n### ", "\n"), names);
    assert_eq!(between(&read("monitoring/alerts-test.yml"), "- alertname: ", "\n"), names);
}

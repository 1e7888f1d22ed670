# Tests of the alert rules: promtool test rules alerts-test.yml
# Each alert has two tests. In the first it fires, but not a minute early. In the second it doesn't.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series: []
    alert_rule_test:
      - {alertname: RaftgridNoMetrics, eval_time: 4m}
      - alertname: RaftgridNoMetrics
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: "controld", severity: "warning"}
            exp_annotations: {summary: "Prometheus has no job named controld, so no other alert can fire."}
  - interval: 1m
    input_series:
      - series: 'up{job="controld", instance="a:1"}'
        values: 1x90
    alert_rule_test:
      - {alertname: RaftgridNoMetrics, eval_time: 5m}

  - interval: 1m
    input_series:
      - series: 'up{job="controld", instance="a:1"}'
        values: 0x90
    alert_rule_test:
      - {alertname: RaftgridNoLeader, eval_time: 0m}
      - alertname: RaftgridNoLeader
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: "critical"}
            exp_annotations: {summary: "No replica is in contact with a leader."}
  - interval: 1m
    input_series:
      - series: 'up{job="controld", instance="a:1"}'
        values: 1x90
      - series: 'raftgrid_contact_age_seconds{job="controld", instance="a:1"}'
        values: 0.1x90
    alert_rule_test:
      - {alertname: RaftgridNoLeader, eval_time: 1m}

  - interval: 1m
    input_series:
      - series: 'up{job="controld", instance="a:1"}'
        values: 0x90
    alert_rule_test:
      - {alertname: RaftgridReplicaDown, eval_time: 1m}
      - alertname: RaftgridReplicaDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: {instance: "a:1", job: "controld", severity: "warning"}
            exp_annotations: {summary: "Prometheus gets no metrics from a:1."}
  - interval: 1m
    input_series:
      - series: 'up{job="controld", instance="a:1"}'
        values: 1x90
    alert_rule_test:
      - {alertname: RaftgridReplicaDown, eval_time: 2m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_peer_active_state{job="controld", instance="a:1", peer="2"}'
        values: 0x90
    alert_rule_test:
      - {alertname: RaftgridReplicaUnreachable, eval_time: 1m}
      - alertname: RaftgridReplicaUnreachable
        eval_time: 2m
        exp_alerts:
          - exp_labels: {peer: "2", severity: "warning"}
            exp_annotations: {summary: "The leader gets no answer from replica 2."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_peer_active_state{job="controld", instance="a:1", peer="2"}'
        values: 1x90
    alert_rule_test:
      - {alertname: RaftgridReplicaUnreachable, eval_time: 2m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_term{job="controld", instance="a:1"}'
        values: 1+1x4 5x80
    alert_rule_test:
      - {alertname: RaftgridFrequentElections, eval_time: 3m}
      - alertname: RaftgridFrequentElections
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: "warning"}
            exp_annotations: {summary: "There were more than 3 elections in the last hour."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_term{job="controld", instance="a:1"}'
        values: 1 2 3 4x80
    alert_rule_test:
      - {alertname: RaftgridFrequentElections, eval_time: 4m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_peer_lag_entries{job="controld", instance="a:1", peer="2"}'
        values: 9000x90
    alert_rule_test:
      - {alertname: RaftgridReplicaBehind, eval_time: 9m}
      - alertname: RaftgridReplicaBehind
        eval_time: 10m
        exp_alerts:
          - exp_labels: {peer: "2", severity: "warning"}
            exp_annotations: {summary: "Replica 2 lacks more than 8,192 entries."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_peer_lag_entries{job="controld", instance="a:1", peer="2"}'
        values: 8000x90
    alert_rule_test:
      - {alertname: RaftgridReplicaBehind, eval_time: 10m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_commit_index{job="controld", instance="a:1"}'
        values: 20000+100x90
      - series: 'raftgrid_applied_index{job="controld", instance="a:1"}'
        values: 5x90
    alert_rule_test:
      - {alertname: RaftgridApplyBehind, eval_time: 4m}
      - alertname: RaftgridApplyBehind
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: "a:1", job: "controld", severity: "warning"}
            exp_annotations: {summary: "a:1 has not applied more than 10,000 committed entries."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_commit_index{job="controld", instance="a:1"}'
        values: 20000+100x90
      - series: 'raftgrid_applied_index{job="controld", instance="a:1"}'
        values: 19990+100x90
    alert_rule_test:
      - {alertname: RaftgridApplyBehind, eval_time: 5m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_disk_low_state{job="controld", instance="a:1"}'
        values: 1x90
    alert_rule_test:
      - {alertname: RaftgridDiskFull, eval_time: 0m}
      - alertname: RaftgridDiskFull
        eval_time: 1m
        exp_alerts:
          - exp_labels: {instance: "a:1", job: "controld", severity: "critical"}
            exp_annotations: {summary: "The disk of a:1 is almost full. It refuses new data."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_disk_low_state{job="controld", instance="a:1"}'
        values: 0x90
    alert_rule_test:
      - {alertname: RaftgridDiskFull, eval_time: 1m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_disk_free_bytes{job="controld", instance="a:1"}'
        values: 100000-100x90
    alert_rule_test:
      - {alertname: RaftgridDiskFillsUp, eval_time: 60m}
      - alertname: RaftgridDiskFillsUp
        eval_time: 61m
        exp_alerts:
          - exp_labels: {instance: "a:1", job: "controld", severity: "warning"}
            exp_annotations: {summary: "The disk of a:1 will be full within a day."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_disk_free_bytes{job="controld", instance="a:1"}'
        values: 100000-10x90
    alert_rule_test:
      - {alertname: RaftgridDiskFillsUp, eval_time: 61m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_log_fsync_age_seconds{job="controld", instance="a:1"}'
        values: 3+60x90
    alert_rule_test:
      - {alertname: RaftgridDiskHangs, eval_time: 0m}
      - alertname: RaftgridDiskHangs
        eval_time: 1m
        exp_alerts:
          - exp_labels: {instance: "a:1", job: "controld", severity: "critical"}
            exp_annotations: {summary: "An fsync of a:1 has run for more than 2 seconds."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_log_fsync_age_seconds{job="controld", instance="a:1"}'
        values: 0.1x90
    alert_rule_test:
      - {alertname: RaftgridDiskHangs, eval_time: 1m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_log_fsync_seconds_bucket{job="controld", instance="a:1", le="0.05"}'
        values: 0+50x90
      - series: 'raftgrid_log_fsync_seconds_bucket{job="controld", instance="a:1", le="5"}'
        values: 0+100x90
      - series: 'raftgrid_log_fsync_seconds_bucket{job="controld", instance="a:1", le="+Inf"}'
        values: 0+100x90
    alert_rule_test:
      - {alertname: RaftgridSlowDisk, eval_time: 10m}
      - alertname: RaftgridSlowDisk
        eval_time: 11m
        exp_alerts:
          - exp_labels: {instance: "a:1", severity: "warning"}
            exp_annotations: {summary: "More than 1 % of the fsyncs of a:1 take over 50 ms."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_log_fsync_seconds_bucket{job="controld", instance="a:1", le="0.05"}'
        values: 0+100x90
      - series: 'raftgrid_log_fsync_seconds_bucket{job="controld", instance="a:1", le="5"}'
        values: 0+100x90
      - series: 'raftgrid_log_fsync_seconds_bucket{job="controld", instance="a:1", le="+Inf"}'
        values: 0+100x90
    alert_rule_test:
      - {alertname: RaftgridSlowDisk, eval_time: 11m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_propose_seconds_bucket{job="controld", instance="a:1", le="0.5"}'
        values: 0+50x90
      - series: 'raftgrid_propose_seconds_bucket{job="controld", instance="a:1", le="5"}'
        values: 0+100x90
      - series: 'raftgrid_propose_seconds_bucket{job="controld", instance="a:1", le="+Inf"}'
        values: 0+100x90
    alert_rule_test:
      - {alertname: RaftgridSlowWrites, eval_time: 10m}
      - alertname: RaftgridSlowWrites
        eval_time: 11m
        exp_alerts:
          - exp_labels: {instance: "a:1", severity: "warning"}
            exp_annotations: {summary: "More than 1 % of the writes of a:1 take over 500 ms."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_propose_seconds_bucket{job="controld", instance="a:1", le="0.5"}'
        values: 0+100x90
      - series: 'raftgrid_propose_seconds_bucket{job="controld", instance="a:1", le="5"}'
        values: 0+100x90
      - series: 'raftgrid_propose_seconds_bucket{job="controld", instance="a:1", le="+Inf"}'
        values: 0+100x90
    alert_rule_test:
      - {alertname: RaftgridSlowWrites, eval_time: 11m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_corrupt_artifacts_count{job="controld", instance="a:1"}'
        values: 2x90
    alert_rule_test:
      - {alertname: RaftgridArtifactsCorrupt, eval_time: 9m}
      - alertname: RaftgridArtifactsCorrupt
        eval_time: 10m
        exp_alerts:
          - exp_labels: {instance: "a:1", job: "controld", severity: "critical"}
            exp_annotations: {summary: "a:1 fails to repair missing or corrupt files."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_corrupt_artifacts_count{job="controld", instance="a:1"}'
        values: 1x5 0x80
    alert_rule_test:
      - {alertname: RaftgridArtifactsCorrupt, eval_time: 10m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_snapshots_made_total{job="controld", instance="a:1", outcome="failed"}'
        values: 0 0 1x80
    alert_rule_test:
      - {alertname: RaftgridSnapshotsFail, eval_time: 1m}
      - alertname: RaftgridSnapshotsFail
        eval_time: 2m
        exp_alerts:
          - exp_labels: {instance: "a:1", job: "controld", outcome: "failed", severity: "warning"}
            exp_annotations: {summary: "a:1 failed to make a snapshot."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_snapshots_made_total{job="controld", instance="a:1", outcome="failed"}'
        values: 3x90
    alert_rule_test:
      - {alertname: RaftgridSnapshotsFail, eval_time: 2m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_mirror_failing_state{job="controld", instance="a:1"}'
        values: 1x90
    alert_rule_test:
      - {alertname: RaftgridMirrorFails, eval_time: 29m}
      - alertname: RaftgridMirrorFails
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: "warning"}
            exp_annotations: {summary: "The leader fails to copy artifacts to the mirror."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_mirror_failing_state{job="controld", instance="a:1"}'
        values: 0x90
    alert_rule_test:
      - {alertname: RaftgridMirrorFails, eval_time: 30m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_peer_certificate_left_seconds{job="controld", instance="a:1"}'
        values: 2592060-60x90
    alert_rule_test:
      - {alertname: RaftgridCertificateExpires, eval_time: 1m}
      - alertname: RaftgridCertificateExpires
        eval_time: 2m
        exp_alerts:
          - exp_labels: {instance: "a:1", job: "controld", severity: "warning"}
            exp_annotations: {summary: "A certificate of a:1 expires within 30 days."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_peer_certificate_left_seconds{job="controld", instance="a:1"}'
        values: 9000000-60x90
    alert_rule_test:
      - {alertname: RaftgridCertificateExpires, eval_time: 2m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_jwt_keys_failing_state{job="controld", instance="a:1"}'
        values: 1x90
    alert_rule_test:
      - {alertname: RaftgridJwtKeysFailing, eval_time: 14m}
      - alertname: RaftgridJwtKeysFailing
        eval_time: 15m
        exp_alerts:
          - exp_labels: {instance: "a:1", job: "controld", severity: "warning"}
            exp_annotations: {summary: "a:1 fails to load the keys of the identity provider."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_jwt_keys_failing_state{job="controld", instance="a:1"}'
        values: 0x90
    alert_rule_test:
      - {alertname: RaftgridJwtKeysFailing, eval_time: 15m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_peer_streams_refused_total{job="controld", instance="a:1"}'
        values: 0 0 1x80
    alert_rule_test:
      - {alertname: RaftgridPeersRefused, eval_time: 1m}
      - alertname: RaftgridPeersRefused
        eval_time: 2m
        exp_alerts:
          - exp_labels: {instance: "a:1", job: "controld", severity: "warning"}
            exp_annotations: {summary: "a:1 refused connections to its Raft port."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_peer_streams_refused_total{job="controld", instance="a:1"}'
        values: 3x90
    alert_rule_test:
      - {alertname: RaftgridPeersRefused, eval_time: 2m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_calls_total{job="controld", instance="a:1", method="m", code="RESOURCE_EXHAUSTED"}'
        values: 0+600x90
    alert_rule_test:
      - {alertname: RaftgridOverloaded, eval_time: 5m}
      - alertname: RaftgridOverloaded
        eval_time: 6m
        exp_alerts:
          - exp_labels: {instance: "a:1", severity: "warning"}
            exp_annotations: {summary: "a:1 refuses calls because of a limit."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_calls_total{job="controld", instance="a:1", method="m", code="RESOURCE_EXHAUSTED"}'
        values: 0+30x90
    alert_rule_test:
      - {alertname: RaftgridOverloaded, eval_time: 6m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_process_open_fds_count{job="controld", instance="a:1"}'
        values: 900x90
      - series: 'raftgrid_process_max_fds_count{job="controld", instance="a:1"}'
        values: 1024x90
    alert_rule_test:
      - {alertname: RaftgridFileLimitNear, eval_time: 4m}
      - alertname: RaftgridFileLimitNear
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: "a:1", job: "controld", severity: "warning"}
            exp_annotations: {summary: "a:1 uses more than 80 % of its limit of open files."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_process_open_fds_count{job="controld", instance="a:1"}'
        values: 800x90
      - series: 'raftgrid_process_max_fds_count{job="controld", instance="a:1"}'
        values: 1024x90
    alert_rule_test:
      - {alertname: RaftgridFileLimitNear, eval_time: 5m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_role_state{job="controld", instance="a:1", role="leader"}'
        values: 1x90
      - series: 'raftgrid_tasks_count{job="controld", instance="a:1", state="pending"}'
        values: 4x90
      - series: 'raftgrid_workers_count{job="controld", instance="a:1", state="healthy"}'
        values: 0x90
    alert_rule_test:
      - {alertname: RaftgridNoHealthyWorker, eval_time: 9m}
      - alertname: RaftgridNoHealthyWorker
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: "warning"}
            exp_annotations: {summary: "Tasks wait, and no worker is healthy."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_role_state{job="controld", instance="a:1", role="leader"}'
        values: 1x90
      - series: 'raftgrid_tasks_count{job="controld", instance="a:1", state="pending"}'
        values: 0x90
      - series: 'raftgrid_workers_count{job="controld", instance="a:1", state="healthy"}'
        values: 0x90
    alert_rule_test:
      - {alertname: RaftgridNoHealthyWorker, eval_time: 10m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_workers_count{job="controld", instance="a:1", state="healthy"}'
        values: 10 4x80
    alert_rule_test:
      - {alertname: RaftgridWorkersLost, eval_time: 10m}
      - alertname: RaftgridWorkersLost
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: "warning"}
            exp_annotations: {summary: "More than half of the healthy workers of the last hour are gone."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_workers_count{job="controld", instance="a:1", state="healthy"}'
        values: 10 9x80
    alert_rule_test:
      - {alertname: RaftgridWorkersLost, eval_time: 11m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_train_faulty_node_state{job="controld", job_id="digits", node="gpu-3"}'
        values: _ _ 1x5
    alert_rule_test:
      - {alertname: RaftgridNodeFaulty, eval_time: 1m}
      - alertname: RaftgridNodeFaulty
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: "critical", job_id: "digits", node: "gpu-3"}
            exp_annotations:
              summary: "A node has computed a wrong gradient, and the job's model may contain it."

  - interval: 1m
    input_series:
      - series: 'raftgrid_role_state{job="controld", instance="a:1", role="leader"}'
        values: 1x90
      - series: 'raftgrid_jobs_count{job="controld", instance="a:1", state="paused"}'
        values: 1x90
    alert_rule_test:
      - {alertname: RaftgridJobPaused, eval_time: 29m}
      - alertname: RaftgridJobPaused
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: "warning"}
            exp_annotations: {summary: "A job is paused until an operator resumes it."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_role_state{job="controld", instance="a:1", role="leader"}'
        values: 0x90
      - series: 'raftgrid_jobs_count{job="controld", instance="a:1", state="paused"}'
        values: 1x90
    alert_rule_test:
      - {alertname: RaftgridJobPaused, eval_time: 30m}

  - interval: 1m
    input_series:
      - series: 'raftgrid_backup_last_success_seconds{instance="a:1", folder="/b"}'
        values: 0x90
      - series: 'raftgrid_backup_interval_seconds{instance="a:1", folder="/b"}'
        values: 600x90
    alert_rule_test:
      - {alertname: RaftgridBackupOld, eval_time: 50m}
      - alertname: RaftgridBackupOld
        eval_time: 51m
        exp_alerts:
          - exp_labels: {instance: "a:1", folder: "/b", severity: "warning"}
            exp_annotations: {summary: "a:1 has added no backup to /b for two intervals."}
  - interval: 1m
    input_series:
      - series: 'raftgrid_backup_last_success_seconds{instance="a:1", folder="/b"}'
        values: 0+60x90
      - series: 'raftgrid_backup_interval_seconds{instance="a:1", folder="/b"}'
        values: 600x90
    alert_rule_test:
      - {alertname: RaftgridBackupOld, eval_time: 51m}

# Alert rules for the replicas. docs/how-to/monitor.md says what to do for each alert.
# Keep each expression on one line: a test reads them, and compares them with a replica's metrics.
groups:
  - name: raftgrid-controld
    rules:
      - alert: RaftgridNoMetrics
        expr: absent(up{job="controld"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus has no job named controld, so no other alert can fire."

      - alert: RaftgridNoLeader
        expr: count by (cluster) (up{job="controld"}) unless on (cluster) raftgrid_contact_age_seconds{job="controld"} < 15
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No replica is in contact with a leader."

      - alert: RaftgridReplicaDown
        expr: up{job="controld"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus gets no metrics from {{ $labels.instance }}."

      - alert: RaftgridReplicaUnreachable
        expr: min by (cluster, peer) (raftgrid_peer_active_state{job="controld"}) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The leader gets no answer from replica {{ $labels.peer }}."

      - alert: RaftgridFrequentElections
        expr: max by (cluster) (changes(raftgrid_term{job="controld"}[1h])) > 3
        labels:
          severity: warning
        annotations:
          summary: "There were more than 3 elections in the last hour."

      - alert: RaftgridReplicaBehind
        expr: max by (cluster, peer) (raftgrid_peer_lag_entries{job="controld"}) > 8192
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Replica {{ $labels.peer }} lacks more than 8,192 entries."

      - alert: RaftgridApplyBehind
        expr: raftgrid_commit_index{job="controld"} - raftgrid_applied_index{job="controld"} > 10000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not applied more than 10,000 committed entries."

      - alert: RaftgridDiskFull
        expr: raftgrid_disk_low_state{job="controld"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is almost full. It refuses new data."

      - alert: RaftgridDiskFillsUp
        expr: predict_linear(raftgrid_disk_free_bytes{job="controld"}[6h], 86400) < 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day."

      - alert: RaftgridDiskHangs
        expr: raftgrid_log_fsync_age_seconds{job="controld"} > 2
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "An fsync of {{ $labels.instance }} has run for more than 2 seconds."

      - alert: RaftgridSlowDisk
        expr: histogram_quantile(0.99, sum by (cluster, instance, le) (rate(raftgrid_log_fsync_seconds_bucket{job="controld"}[5m]))) > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "More than 1 % of the fsyncs of {{ $labels.instance }} take over 50 ms."

      - alert: RaftgridSlowWrites
        expr: histogram_quantile(0.99, sum by (cluster, instance, le) (rate(raftgrid_propose_seconds_bucket{job="controld"}[5m]))) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "More than 1 % of the writes of {{ $labels.instance }} take over 500 ms."

      - alert: RaftgridArtifactsCorrupt
        expr: raftgrid_corrupt_artifacts_count{job="controld"} > 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} fails to repair missing or corrupt files."

      - alert: RaftgridSnapshotsFail
        expr: increase(raftgrid_snapshots_made_total{job="controld", outcome="failed"}[30m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} failed to make a snapshot."

      - alert: RaftgridMirrorFails
        expr: max by (cluster) (raftgrid_mirror_failing_state{job="controld"}) == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The leader fails to copy artifacts to the mirror."

      - alert: RaftgridCertificateExpires
        expr: raftgrid_peer_certificate_left_seconds{job="controld"} < 30 * 86400
        labels:
          severity: warning
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within 30 days."

      - alert: RaftgridJwtKeysFailing
        expr: raftgrid_jwt_keys_failing_state{job="controld"} == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} fails to load the keys of the identity provider."

      - alert: RaftgridPeersRefused
        expr: increase(raftgrid_peer_streams_refused_total{job="controld"}[10m]) > 0 or increase(raftgrid_peer_handshakes_failed_total{job="controld"}[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refused connections to its Raft port."

      - alert: RaftgridOverloaded
        expr: sum by (cluster, instance) (rate(raftgrid_calls_total{job="controld", code="RESOURCE_EXHAUSTED"}[5m])) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refuses calls because of a limit."

      - alert: RaftgridFileLimitNear
        expr: raftgrid_process_open_fds_count{job="controld"} / raftgrid_process_max_fds_count{job="controld"} > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses more than 80 % of its limit of open files."

      - alert: RaftgridNoHealthyWorker
        expr: max by (cluster) (raftgrid_tasks_count{job="controld", state="pending"} > 0 and on (cluster, instance) raftgrid_workers_count{job="controld", state="healthy"} == 0 and on (cluster, instance) raftgrid_role_state{job="controld", role="leader"} == 1)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Tasks wait, and no worker is healthy."

      - alert: RaftgridWorkersLost
        expr: max by (cluster) (raftgrid_workers_count{job="controld", state="healthy"}) < 0.5 * max by (cluster) (max_over_time(raftgrid_workers_count{job="controld", state="healthy"}[1h]))
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "More than half of the healthy workers of the last hour are gone."

      - alert: RaftgridNodeFaulty
        expr: max by (cluster, job_id, node) (raftgrid_train_faulty_node_state{job="controld"}) > 0
        labels:
          severity: critical
        annotations:
          summary: "A node has computed a wrong gradient, and the job's model may contain it."

      - alert: RaftgridJobPaused
        expr: max by (cluster) (raftgrid_jobs_count{job="controld", state="paused"} and on (cluster, instance) raftgrid_role_state{job="controld", role="leader"} == 1) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "A job is paused until an operator resumes it."

      # node_exporter serves these metrics: docs/how-to/back-up-and-restore.md.
      - alert: RaftgridBackupOld
        expr: time() - raftgrid_backup_last_success_seconds{} > 2 * raftgrid_backup_interval_seconds{}
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has added no backup to {{ $labels.folder }} for two intervals."

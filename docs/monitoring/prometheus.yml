# Settings of Prometheus for the cluster of docs/how-to/deploy-by-hand.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  # The alert rules and the dashboard need this name.
  - job_name: controld
    scheme: https
    tls_config:
      ca_file: ca.pem
    authorization:
      # Contains the field `token` of `gridctl user add prometheus --role operator`.
      credentials_file: raftgrid-token
    static_configs:
      # One entry for each cluster, with all of its replicas.
      - targets: ["10.0.0.1:30051", "10.0.0.2:30051", "10.0.0.3:30051"]
        labels:
          cluster: prod

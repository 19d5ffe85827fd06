# Scrapes every node of a cluster over TLS, and loads the alerts. docs/operate/monitoring.md has the steps before that.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: qkms                        # one job for each cluster: the alerts compare the nodes of a job
    scheme: https
    tls_config:                           # written by `qkms cert issue service prometheus`; read again when replaced
      ca_file: prometheus/ca.pem
      cert_file: prometheus/prometheus.pem
      key_file: prometheus/prometheus.key
    static_configs:
      - targets: ["10.0.0.1:9465", "10.0.0.2:9465", "10.0.0.3:9465"]   # metrics.tls_listen of each node

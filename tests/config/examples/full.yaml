# Node identity
node_id: "node-1"
service_name: "graft-cluster"

# Discovery configuration
discovery:
  strategy: "auto"
  service_name: "graft"
  peers: ["node-1:9090", "node-2:9090"]

# Transport configuration
transport:
  listen_address: "0.0.0.0"
  listen_port: 9090
  enable_tls: true
  tls_cert_file: "/etc/graft/tls/cert.pem"
  tls_key_file: "/etc/graft/tls/key.pem"

# Resource limits
resources:
  max_concurrent_total: 100
  max_concurrent_per_type:
    heavy-processor: 5
    light-processor: 20
  default_per_type_limit: 10

# Engine configuration
engine:
  max_concurrent_workflows: 50
  node_execution_timeout: "5m"
  retry_attempts: 3
  retry_backoff: "5s"

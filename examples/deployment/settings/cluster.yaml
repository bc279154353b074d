# The first of three members with fixed addresses. On the others, change `node_id` and `advertise_address`.
node_id: "node-1"
service_name: "graft-cluster"

discovery:
  strategy: "auto"
  peers: ["node-1:9090", "node-2:9090", "node-3:9090"]
  founders: ["node-1", "node-2", "node-3"]

transport:
  listen_address: "0.0.0.0"
  listen_port: 9090
  advertise_address: "node-1:9090"
  enable_tls: true
  tls_ca_file: "/etc/graft/tls/ca.pem"
  tls_cert_file: "/etc/graft/tls/cert.pem"
  tls_key_file: "/etc/graft/tls/key.pem"

storage:
  data_dir: "/var/lib/graft"

resources:
  max_concurrent_total: 100
  max_concurrent_per_type:
    heavy-processor: 5
    light-processor: 20
  default_per_type_limit: 10

# The cluster reads these once, when the founders create it.
engine:
  max_concurrent_workflows: 50
  node_execution_timeout: "5m"
  retry_attempts: 3 # including the first
  retry_backoff: "5s"

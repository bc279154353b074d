# Production cluster configuration
discovery:
  strategy: "kubernetes"
  service_name: "graft-cluster"
transport:
  enable_tls: true
  tls_cert_file: "/etc/certs/tls.crt"
  tls_key_file: "/etc/certs/tls.key"
storage:
  data_dir: "/var/lib/graft"
  snapshot_retention: 5
resources:
  max_concurrent_total: 200

# Minimal configuration for development
node_id: "dev-node"
discovery:
  strategy: "static"
  peers: ["localhost:9090"]
storage:
  data_dir: "./data/dev"
resources:
  max_concurrent_total: 10

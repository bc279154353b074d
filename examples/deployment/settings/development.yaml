# One member for development. It opens no TCP port, so it needs no certificates.
node_id: "dev-node"
discovery:
  strategy: "static"
  peers: ["localhost:9090"]
storage:
  data_dir: "./data/dev"
resources:
  max_concurrent_total: 10

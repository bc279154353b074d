# Every pod of a three-replica StatefulSet named `graft`, with a headless Service named `graft-cluster`.
# A member's id defaults to its host name, which is the pod's name.
service_name: "graft-cluster"

discovery:
  strategy: "kubernetes"
  service_name: "graft-cluster"
  founders: ["graft-{0..2}"]
  kubernetes:
    port_name: "graft"

transport:
  listen_address: "0.0.0.0"
  advertise_address: "env:POD_ADDRESS" # In the pod's spec, set it to $(POD_NAME).graft-cluster:7400.
  enable_tls: true
  tls_ca_file: "/etc/certs/ca.crt"
  tls_cert_file: "/etc/certs/tls.crt"
  tls_key_file: "/etc/certs/tls.key"

storage:
  data_dir: "/var/lib/graft"
  snapshot_retention: 5

resources:
  max_concurrent_total: 200

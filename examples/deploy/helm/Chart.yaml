apiVersion: v2
name: graft
description: A Graft cluster, with optional autoscaled workers
version: 0.10.0
kubeVersion: ">=1.31.0-0"

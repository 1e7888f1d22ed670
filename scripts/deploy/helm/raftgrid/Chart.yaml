apiVersion: v2
name: raftgrid
description: Replicas and workers of raftgrid (docs/how-to/run-on-kubernetes.md)
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.31.0-0"

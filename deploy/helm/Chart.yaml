apiVersion: v2
name: ropewalk
description: A Ropewalk service on three nodes, each with its NATS server.
type: application
version: 0.12.0
# Containers that start before the node and stop after it.
kubeVersion: ">=1.29.0-0"

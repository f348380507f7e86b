apiVersion: v2
name: riverbus
description: A replicated message bus for Redis clients and browsers
type: application
version: 0.10.0
kubeVersion: ">=1.31.0-0"

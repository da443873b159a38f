apiVersion: v2
name: millrace
description: A replicated millrace message broker
type: application
version: 0.11.0-dev
kubeVersion: ">=1.25.0-0"

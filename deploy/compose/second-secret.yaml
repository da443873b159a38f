# Makes the nodes accept a second cluster secret while the first is changed; see docs/operations/deployment.md.
x-node: &node
  environment:
    MILLRACE_CLUSTER_SECOND_SECRET_FILE: /run/secrets/second-secret
  secrets: [second-secret]

services:
  node1: *node
  node2: *node
  node3: *node

secrets:
  second-secret:
    file: secrets/second-secret

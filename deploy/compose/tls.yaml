# Adds TLS for all clients, including Kafka's, to compose.yaml with gateway-in-nodes.yaml. It needs secrets/tls.crt and
# secrets/tls.key; see docs/operations/deployment.md.
x-node: &node
  environment:
    MILLRACE_TLS_CERT: /run/secrets/tls.crt
    MILLRACE_TLS_KEY: /run/secrets/tls.key
    MILLRACE_CLUSTER_TLS_CA: "off" # the nodes' own traffic does not leave this host
  secrets: [tls.crt, tls.key]

services:
  node1: *node
  node2: *node
  node3: *node

secrets:
  tls.crt:
    file: secrets/tls.crt
  tls.key:
    file: secrets/tls.key

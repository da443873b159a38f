# Adds the SQS port to the gateway of compose.yaml. It needs secrets/sqs-keys; see docs/applications/sqs.md.
services:
  gateway:
    command: ["--addr=node1,node2,node3", --wait=0, "--kafka=:9092", "--kafka-advertise=127.0.0.1:9092", "--http=:7657",
      "--sqs=:9324", --sqs-keys=/run/secrets/sqs-keys, --sqs-hosts=gateway]
    ports: ["127.0.0.1:9324:9324"]
    secrets: [sqs-keys]

secrets:
  sqs-keys:
    file: secrets/sqs-keys

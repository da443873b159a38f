// Package oracle compares the gateway with a real Apache Kafka, and runs Kafka's Java software on the gateway.
// The tests that need Java have the build tag clients, and `make kafka-test` runs them.
// docs/contributing/development.md says how to add a scenario.
package oracle

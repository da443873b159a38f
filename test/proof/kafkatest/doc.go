// Package kafkatest kills the nodes and gateways of a real cluster under Kafka clients, and judges what the clients saw
// with package check. It needs Linux, where every address in 127.0.0.0/8 is loopback, and no privileges.
package kafkatest

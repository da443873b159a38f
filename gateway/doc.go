// Package gateway is the root of the module of millrace-gateway, which lets unmodified Kafka and SQS clients use a
// millrace broker. The command is in cmd/millrace-gateway. Applications import nothing from this module.
package gateway

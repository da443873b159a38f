// Package sim adds Kafka and SQS clients to the simulation of the broker's module. Each workload runs real
// gateways in front of the simulated nodes, and makes them and its clients fail. Package model judges what the clients
// were told.
//
//	make sim-gateway SEED=7
package sim

import (
	"github.com/millrace-mq/millrace/test/sim/seeded"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// Workloads returns the workloads of the gateway's protocols. Only those of SQS run in the ordinary runtime.
func Workloads() []workload.Kind {
	kinds := []workload.Kind{{Name: "sqs", Percent: 30, New: newSQS}}
	// franz-go waits for the network while it holds a mutex, which stops virtual time in the ordinary runtime.
	if seeded.Active() {
		kinds = append(kinds,
			workload.Kind{Name: "kafka", Percent: 45, New: newKafka},
			workload.Kind{Name: "share", Percent: 30, New: newShare},
			workload.Kind{Name: "kafka_transactions", Percent: 35, New: newTransactions},
			workload.Kind{Name: kafkaCredentials, Percent: 8, New: newKafkaCredentials, NeedsAuth: true})
	}
	return kinds
}

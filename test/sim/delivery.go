package sim

import "github.com/millrace-mq/millrace/test/sim/workload"

// checkDelivery requires that every queue still delivers. It first ends the clients of the workloads, which would not
// understand its jobs.
func (r *run) checkDelivery() bool {
	r.env.Close()
	r.env = workload.NewEnv(r.Choices, r.History, r.env.Brokers)
	return r.Phase("deliver a new job in every queue", r.env.RequireDelivery)
}

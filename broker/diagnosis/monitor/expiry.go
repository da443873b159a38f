package monitor

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/internal/concurrent"
)

// partitionQueue is a queue in one partition.
type partitionQueue struct {
	part   *partition.Core
	sample partition.QueueSample
}

// RunExpiry applies the time to live to the queues that each sample finds, until ctx ends. Otherwise the expired jobs
// of a queue that nobody reads would count as waiting. It appends, so it is not part of Run, which must outlast a hung
// disk. After each queue it sleeps 19 times as long as the work took, to stay in the background.
func (m *Monitor) RunExpiry(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case list := <-m.expiring:
			for _, q := range list {
				began := time.Now()
				q.part.ExpireWaiting(&q.sample)
				if concurrent.Sleep(ctx, min(19*time.Since(began), time.Second)) != nil { // about 5% of a processor
					return
				}
			}
		}
	}
}

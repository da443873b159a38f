package lease

import (
	"cmp"
	"context"
	"math"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// Leave tells every partition of a queue that a worker has stopped. A worker has no connection between its requests, so
// it would otherwise count as present for some time. A partition that fails does not keep the others from being told.
func Leave(ctx context.Context, s *native.Session, q Queue, holder string) (failed error) {
	ctx, cancel := context.WithTimeout(ctx, brokerTimeout)
	defer cancel()
	facts, err := s.Inspect(ctx, q.Topic, false)
	if err != nil {
		return err
	}
	for partition := range facts.Partitions {
		m := protocol.PoolSubscribe{Lease: math.MaxUint64}
		m.Consumer, m.Holder, m.Flags = newConsumer(), holder, jobwire.FlagLeave
		sub, _, err := subscribeDetached(ctx, s, q, partition, native.NewInbox(), protocol.OpPoolSubscribe, m)
		native.Unsubscribe(sub)
		failed = cmp.Or(failed, err)
	}
	return failed
}

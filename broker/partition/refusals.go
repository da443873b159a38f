package partition

import (
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
)

// noteRefused records that an operation of a queue has failed with err, so that the queue's diagnosis can show why its
// jobs do not move. targets are the other topics that the operation writes to. It records nothing for a nil error or
// while this node is giving up the partition, which is no fault of the queue. It returns err, so that callers can use
// it in a return statement.
func (p *Core) noteRefused(generation uint32, of activity.Operation, err error, targets ...string) error {
	if err != nil && !p.partLog.Leaving() {
		q := health.QueueKey{Topic: p.topic.ID(), Generation: generation}
		p.rt.Refusals.Note(q, of, code.Of(err), append(targets, p.topic.Name())...)
	}
	return err
}

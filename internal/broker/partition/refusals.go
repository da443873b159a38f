package partition

import (
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/internal/broker/partition/meter"
	"github.com/millrace-mq/millrace/internal/broker/refusals"
	"github.com/millrace-mq/millrace/internal/message/activity"
)

// noteRefused records err, unless it is nil, for the diagnosis of a queue. targets are the other topics of the operation.
// It returns err.
func (p *Partition) noteRefused(generation uint32, of activity.Operation, err error, targets ...string) error {
	if err != nil && !p.served.Leaving() {
		q := refusals.Queue{Topic: p.topic.ID(), Generation: generation}
		p.rt.Refusals.Note(q, of, code.CodeOf(err), append(targets, p.topic.Name())...)
	}
	return err
}

// Intake counts the messages that did not enter the queues of a partition.
func Intake(p *Partition) *meter.Intake { return &p.intake }

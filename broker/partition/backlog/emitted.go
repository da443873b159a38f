package backlog

import (
	"fmt"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// A handler may publish (emit) messages to its own topic. Its job is part of the backlog and cannot finish until they
// are stored, so a full partition must accept them. Publishers are stopped meanwhile, so finite work adds a finite
// amount. A ceiling stops the rest: handlers that answer each other without end, and a replay that feeds a slow queue.

const (
	// growth is the factor by which emitted messages may multiply the backlog of a full partition.
	growth = 10
	// minCeiling leaves room for a job with many events in a partition with a small share.
	minCeiling = 1000
)

// overflow is what handlers have added since a partition became full.
type overflow struct {
	emitted uint64
	base    uint64 // the highest backlog that they did not cause
}

// ceiling returns the backlog at which a full partition also refuses the messages that its own handlers emit. It is a
// multiple of the backlog that they did not cause, which it updates first. A multiple of the partition's share of
// max_backlog would not do: a new queue or delayed messages can exceed any such value, and only the handlers can drain
// them.
func (o *overflow) ceiling(b protocol.Backlog) uint64 {
	o.base = max(o.base, b.Largest-min(b.Largest, o.emitted))
	return max(minCeiling, growth*max(o.base, b.Share))
}

// admitEmitted decides on messages that a handler publishes to its own topic. Refusing them would stop the very workers
// that drain the backlog, so a full partition accepts them up to a higher ceiling, and counts them toward it. Beyond
// the ceiling it returns the refusal.
func (l *Limiter) admitEmitted(st Locked, messages uint64) error {
	b, longest := l.measure(st)
	if b.Full == 0 {
		return nil
	}
	ceiling := l.overflow.ceiling(b)
	if b.Largest < ceiling {
		l.overflow.emitted += messages
		return nil
	}
	cause, _ := blame(b, longest)
	return l.log.At(&protocol.Error{Code: protocol.Throttled, Setting: "max_backlog", Hint: activity.EmitAdvice,
		Detail: fmt.Sprintf("the backlog of %s/%d is full: %s; handlers may raise it to %s", l.log.Topic.Name(), l.log.Number, cause,
			display.Count(ceiling, "message"))})
}

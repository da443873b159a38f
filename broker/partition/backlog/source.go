package backlog

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// A transaction that acks jobs or commits an offset drains its source partition. If max_backlog refused its messages,
// full partitions could wait for each other forever. So such a transaction may always write to its own topic, unless it
// is marked as emitted and so has the ceiling of emitted.go. It may write to another full topic if its source is at
// least as far above the limit, so the fullest partition of any cycle can continue. A target that nobody drains soon
// becomes fuller than its sources, and then holds them back.

// OutputSource is what a target needs to know of a transaction's source to apply its limits. The zero value is a
// publisher. Nodes exchange it as JSON.
type OutputSource struct {
	Consumes  bool   `json:"consumes,omitempty"`   // the transaction ends jobs, or advances a group
	SameTopic bool   `json:"same_topic,omitempty"` // the transaction, or the handler that sends it, drains the target's topic
	Full      bool   `json:"full,omitempty"`       // it drains a full partition of another topic
	Excess    uint64 `json:"excess,omitempty"`     // messages by which that exceeds its share
	Emitted   bool   `json:"emitted,omitempty"`    // see txn.Request.Emitted
}

// Unlimited reports whether max_backlog never refuses the transaction's messages.
func (s OutputSource) Unlimited() bool { return s.SameTopic && !s.Emitted }

// AsSource describes a transaction that starts in this partition to a target partition in the given topic, which
// decides from that whether max_backlog refuses its messages. A transaction that drains this partition gets more
// leeway, especially if this partition is full. One that consumes nothing, or redrives dead letters, is treated like
// any publisher.
func (l *Limiter) AsSource(in *txn.Input, topic string) OutputSource {
	consumes := len(in.Acks) > 0 || in.Name != "" && in.To != in.From
	redrives := in.Name == settingrules.DeadLetterQueue // that starts new work
	if !consumes || redrives {
		return OutputSource{}
	}
	if topic == l.log.Topic.Name() {
		return OutputSource{Consumes: true, SameTopic: true}
	}
	if !l.Capped() || l.log.Unavailable() != nil {
		return OutputSource{Consumes: true}
	}
	st := l.host.Lock()
	b := l.Measure(st)
	st.Unlock()
	if b.Full == 0 {
		return OutputSource{Consumes: true}
	}
	return OutputSource{Consumes: true, Full: true, Excess: b.Largest - b.Share}
}

// mayExceed reports whether a transaction may add to a full target because its source is at least as far over its own
// limit. Letting the fuller partition go on keeps two full topics that feed each other from waiting forever.
func (s OutputSource) mayExceed(target protocol.Backlog) bool {
	tolerance := target.Share / 10 // without it, two full partitions would be refused in turn after each job
	return s.Full && target.Largest <= target.Share+s.Excess+tolerance
}

// CheckOutput applies max_backlog to the messages that a transaction wants to store in this partition (its output), and
// returns the refusal or nil. The transaction may be what drains a full partition, so source can earn it an exception:
// one from the same topic has no limit or the higher one for emitted messages, and one from a fuller partition passes.
func (l *Limiter) CheckOutput(source OutputSource, messages uint64) error {
	if !l.Capped() || source.Unlimited() {
		return nil
	}
	if err := l.log.Unavailable(); err != nil {
		return err
	}
	st := l.host.Lock()
	defer st.Unlock()
	if source.SameTopic {
		err := l.admitEmitted(st, messages)
		if err != nil {
			l.appender.Flow.BacklogRefusals.Add(1)
		}
		return err
	}
	if source.mayExceed(l.Measure(st)) {
		return nil
	}
	return l.Check(st)
}

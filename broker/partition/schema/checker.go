package schema

import (
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
	"github.com/millrace-mq/millrace/storage"
)

// Topic is what a Checker needs of a topic. Its methods take no lock.
type Topic interface {
	Schema() *Schema                     // nil = none
	Wants(headers protocol.Headers) bool // a queue would take a message with these
	FilterHeaders() []string             // the names of the headers that the queues' filters read, sorted
}

// Checker validates the values of one partition, and counts its violations. It is immutable.
type Checker struct {
	Scope  *env.Scope
	Topic  Topic
	Shared *Memory
	Flow   func() *metrics.Flow
}

// Check validates verified frames. It returns nil if they match, or the topic has no schema.
func (c *Checker) Check(frames []byte) *Violations { return c.Topic.Schema().check(c.Shared, frames) }

// FirstViolation checks the runs of a publish in order, against the topic's schema and its setting require_match. It
// returns how many leading runs pass, and the violations of the next one, or nil if all pass. A topic with neither rule
// needs no check.
func (c *Checker) FirstViolation(entries []storage.Entry) (valid int, v *Violations) {
	checks := c.Topic.Schema() != nil || c.RequiresMatch()
	for i := 0; checks && i < len(entries); i++ {
		if v := c.CheckPublished(entries[i].Run.Bytes); v != nil {
			return i, v
		}
	}
	return len(entries), nil
}

// CheckNew validates frames that cannot be the repeat of an earlier publish, such as the messages of a transaction, and
// returns the error for their sender. So no violation is excused as a duplicate. ofFlow says that they are the steps
// with which a job ends, which require_match lets pass.
func (c *Checker) CheckNew(frames []byte, ofFlow bool) error {
	v := c.checkWanted(frames, ofFlow)
	if v == nil {
		return nil
	}
	return c.Conclude(v, v.Refuses(func(uint64) bool { return false }))
}

// CheckRecurring validates the message of a recurring schedule, which may be older than the schema, and counts a
// violation. The error quotes nothing of the value, because users who may not read the topic see it too.
func (c *Checker) CheckRecurring(frame []byte) error {
	v := c.Check(frame)
	if v == nil {
		return nil
	}
	if v.schema.warn {
		c.warn(v)
		return nil
	}
	found, records := v.first(c.Shared)
	c.countViolations(v.schema, records)
	return &protocol.Error{
		Code: protocol.SchemaViolation,
		Detail: fmt.Sprintf("the schedule's value violates version %d of the topic's schema: the rule %s at %s",
			v.schema.History.Latest().Number, found.Rule, found.Redacted),
		Hint: "change the value or the schema",
	}
}

// Conclude finishes the validation of a publish that ended with err, after its locks are released, and returns the
// error for the producer. ErrViolates is replaced by a refusal that describes the first violation. If the publish
// succeeded in spite of violations, the schema only warns, and they are counted and logged.
func (c *Checker) Conclude(v *Violations, err error) error {
	switch {
	case v == nil || len(v.ranges) == 0:
	case errors.Is(err, ErrViolates):
		if refusal := c.refuseUnwanted(v); refusal != nil {
			return refusal
		}
		found, records := v.first(c.Shared)
		c.countViolations(v.schema, records)
		return schemawire.Refusal{Topic: c.Scope.Topic.Name(), Version: v.schema.History.Latest().Number, From: records.from, To: records.to, Violation: *found}.Err()
	case err == nil:
		c.warn(v)
	}
	return err
}

func (c *Checker) countViolations(s *Schema, at recordRange) {
	s.Violations.Add(at.to - at.from)
	c.Flow().SchemaViolations.Add(at.to - at.from)
}

// warn counts violations that were accepted, and logs one from time to time.
func (c *Checker) warn(v *Violations) {
	s := v.schema
	for _, at := range v.ranges {
		c.countViolations(s, at)
	}
	if now, quiet := c.Scope.Node.Clock.Steady(), s.quietUntil.Load(); now >= quiet && s.quietUntil.CompareAndSwap(quiet, now+int64(violationLogEvery)) {
		found, _ := v.first(c.Shared)
		c.Scope.Node.Log.Warn("accepted a value that violates the schema", "topic", c.Scope.Topic.Name(), "version", s.History.Latest().Number,
			"path", found.Redacted, "rule", found.Rule, "violations", s.Violations.Load())
	}
}

package forward

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/protocol/schemawire"
)

// schemaGet answers from this node's metadata, and adds the violations that the topic's other leaders counted. A
// leader that does not answer is left out.
func (q *request) schemaGet() (Result, error) {
	Refresh(q.ctx, q.cluster)
	own, err := q.local()
	var info schemawire.Info
	if err != nil || info.Decode(own.Payload) != nil {
		return own, err
	}
	t, err := q.topic()
	if err != nil {
		return Result{}, err
	}
	var otherViolations atomic.Uint64
	count := func(node uint64, led []uint32) error {
		if node == q.cluster.Self() {
			return nil
		}
		var theirs schemawire.Info
		reply, err := q.ask(node, t, led, q.Args)
		if err == nil && theirs.Decode(reply.Payload) == nil && theirs.Version == info.Version {
			otherViolations.Add(theirs.Violations)
		}
		return err
	}
	_ = EachLeader(q.cluster, t, t.All(), count) // the schema with an incomplete count is more useful than no answer
	info.Violations += otherViolations.Load()
	return result(&info, 0)
}

package gate

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// awaitsOwnCalls reports whether a request is that of a caller who waits for its answers. The right to read the topic
// would also show it the questions and answers of all other callers. So it needs only the rights to write to the topic
// and to describe the queue, and proves that a call is its own by the call's ID.
func (g *Gate) awaitsOwnCalls(r *Request) bool {
	queue, onlyCalls := awaitedQueue(r)
	return onlyCalls &&
		g.view.Allows(access.ResourceTopic, string(r.Key), protocol.RightWrite) &&
		g.view.Allows(access.ResourceGroup, queue, protocol.RightDescribe)
}

// awaitedQueue returns the queue that a request about jobs names. onlyCalls is false if the response could have the
// outcome of a job for which the request has no call's ID.
func awaitedQueue(r *Request) (queue string, onlyCalls bool) {
	switch r.Opcode {
	case protocol.OpJobWatch: // its response has only positions
		var m jobwire.Watch
		err := m.Decode(r.Args)
		return m.Name, err == nil
	case protocol.OpJobResult: // the leader compares the ID with that of the job
		var m jobwire.ResultRead
		err := m.Decode(r.Args)
		return m.Name, err == nil && jobwire.IsCallID(m.CallID)
	case protocol.OpJobLookup:
		var m jobwire.Lookups
		onlyCalls = m.Decode(r.Args) == nil && len(m.Jobs) > 0
		for _, job := range m.Jobs {
			onlyCalls = onlyCalls && job.IsCall()
		}
		return m.Name, onlyCalls
	}
	return "", false
}

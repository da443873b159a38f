package clienttest

import (
	"math"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// pollHandle is the handle in the answer to a poll, which the client only closes.
const pollHandle = math.MaxUint32

// answerRoutine answers a request that a client makes by itself to notice changes, and reports whether r was one. The
// answer always says that nothing has changed.
func (c *Conn) answerRoutine(r Request, expected protocol.Opcode) bool {
	reply, routine := c.routineReply(r)
	op := r.Header.Opcode()
	if !routine || op == expected && op != protocol.OpOpen {
		return false
	}
	var h protocol.Header
	h.PutResponse(op, protocol.OK, 0, r.Header.Correlation(), 0, len(reply))
	_, _ = c.nc.Write(append(h[:], reply...)) // the next read reports a connection that the client has closed
	return true
}

// routineReply returns the payload of the response to a routine request.
func (c *Conn) routineReply(r Request) (payload []byte, routine bool) {
	switch r.Header.Opcode() {
	case protocol.OpClose:
		return nil, true
	case protocol.OpOpen: // the client polls a topic for new partitions
		var m protocol.Open
		reply, known := c.polled[r.Key]
		return reply.AppendTo(nil), known && m.Decode(r.Payload) == nil && m.Flags&protocol.OpenNoCreate != 0
	case protocol.OpTopicDescribe: // it asks whether the topic was replaced
		info := protocol.TopicInfo{Name: r.Key, ID: 1}
		return info.AppendTo(nil), r.Header.Flags() == protocol.DescribeIdentity
	case protocol.OpMessageInspect: // it asks whether running jobs were cancelled
		return new(jobwire.Report).AppendTo(nil), true
	case protocol.OpGroupResume: // it asks whether records were lost or have dead letters
		var m protocol.GroupResume
		if m.Decode(r.Payload) != nil {
			return nil, false
		}
		reply := protocol.GroupResumeReply{Intact: m.Offset}
		return reply.AppendTo(nil), true
	}
	return nil, false
}

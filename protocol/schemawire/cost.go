package schemawire

import "github.com/millrace-mq/millrace/protocol"

// OpenedIsolate is a bit of the items field of OPEN's response: the topic has a schema, and the user has no quota of
// connections. A connection's runs are validated in order, so a proxy should send Costly ones on another connection.
const OpenedIsolate uint32 = 1 << 7

// OpenedConnectionQuota is another such bit: the user has a quota of connections, so a proxy should open no optional one.
const OpenedConnectionQuota uint32 = 1 << 6

// CheapBytes is the size up to which a run or a value is validated without waiting for others.
const CheapBytes = 8 << 10

// Costly reports whether checking these frames against a schema may wait or take long, because they are larger than
// CheapBytes or compressed. A proxy sends such a run on another connection, so that it does not hold up others. The
// frames must be well-formed.
func Costly(frames []byte) bool {
	for len(frames) > 0 {
		frame := protocol.Frame(frames[:protocol.HeaderOf(frames).FrameSize()])
		if len(frames) > CheapBytes || frame.Compressed() {
			return true
		}
		frames = frames[len(frame):]
	}
	return false
}

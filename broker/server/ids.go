package server

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// withoutNewDefaults removes the settings that version 0.1.0 lacks from the description of a topic, where they have
// their defaults. A client without protocol.FeatureIDs does not know them, and would refuse to send them back.
func withoutNewDefaults(op protocol.Opcode, reply message) (message, error) {
	if op != protocol.OpTopicCreate && op != protocol.OpTopicAlter && op != protocol.OpTopicDescribe {
		return reply, nil
	}
	var info protocol.TopicInfo
	err := info.Decode(reply.AppendTo(nil))
	info.Settings = slices.DeleteFunc(info.Settings, func(s protocol.Setting) bool {
		return s.ID >= protocol.SettingReplicas && s.Value == s.ID.Spec().Default
	})
	return &info, err
}

// amplifies reports whether the acks of a verified run may be far larger than the run. Each duplicate ID can need its
// own ACK, and compresses to almost nothing.
func amplifies(r *protocol.Run) bool {
	return r.Decompressed != 0 && 8*r.Records > uint64(len(r.Bytes)) && protocol.Frame(r.Bytes).HasIDs()
}

// flushAcks applies and acknowledges the runs read so far, and then applies backpressure.
//
// Errors: net.ErrClosed if the connection is closing.
func (c *conn) flushAcks() error {
	c.applyBatches()
	c.flush()
	if !c.awaitRoom() {
		return c.exitReader()
	}
	return nil
}

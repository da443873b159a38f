package server

import (
	"github.com/millrace-mq/millrace/internal/broker/service"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// withoutPauses removes the paused flag of subscriptions from a reply to a client without protocol.FeaturePressure.
// Such a client would treat the flag as an unknown setting, and refuse to send the settings back.
func withoutPauses(op protocol.Opcode, reply message) (message, error) {
	switch op {
	case protocol.OpSubscriptionCreate, protocol.OpSubscriptionShow:
		var info protocol.SubscriptionInfo
		err := info.Decode(reply.AppendTo(nil))
		info.Spec.Settings = info.Spec.Settings.WithPaused(false)
		return &info, err
	case protocol.OpSubscriptionList:
		var page protocol.SubscriptionListReply
		err := page.Decode(reply.AppendTo(nil))
		for i := range page.Items {
			page.Items[i].Spec.Settings = page.Items[i].Spec.Settings.WithPaused(false)
		}
		return service.Counted{Reply: &page, Items: len(page.Items)}, err
	}
	return reply, nil
}

// mayRedrive refuses a run with protocol.RunRedrive unless the user may alter the topic. The right to write is not
// enough, because such a run is hidden from the other subscriptions.
func (d *handle) mayRedrive() *protocol.Error {
	g, topic := d.conn.gate, d.topic().Name()
	if g == nil || g.View().Allows(access.ResourceTopic, topic, protocol.RightAlter) {
		return nil
	}
	if d.conn.refreshRights() {
		return d.mayRedrive()
	}
	return protocol.AsError(g.Denied("PRODUCE to one subscription", protocol.RightAlter, access.ResourceTopic, topic))
}

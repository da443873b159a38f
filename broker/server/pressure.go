package server

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/broker/service"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// withKnownSettings removes from a reply the settings of subscriptions, the paused flag and the filter, if the client has
// not announced their features. Such a client would refuse to send them back.
func (c *conn) withKnownSettings(op protocol.Opcode, reply message) (message, error) {
	keepKnown := func(spec *protocol.SubscriptionSpec) {
		if !c.knowsFilters {
			spec.Match = ""
		}
		if op == protocol.OpSubscriptionShowPartial || op == protocol.OpSubscriptionListPartial { // they list all settings
			return
		}
		list := spec.Settings.WithPaused(c.knowsPauses && spec.Settings.Paused())
		spec.Settings = slices.DeleteFunc(list, func(s protocol.Setting) bool { return !c.knowsSetting(s.ID) })
	}
	switch op {
	case protocol.OpSubscriptionCreate, protocol.OpSubscriptionShow, protocol.OpSubscriptionShowPartial:
		var info protocol.SubscriptionInfo
		err := info.Decode(reply.AppendTo(nil))
		keepKnown(&info.Spec)
		return &info, err
	case protocol.OpSubscriptionList, protocol.OpSubscriptionListPartial:
		var page protocol.SubscriptionListReply
		err := page.Decode(reply.AppendTo(nil))
		for i := range page.Items {
			keepKnown(&page.Items[i].Spec)
		}
		return service.Counted{Reply: &page, Items: len(page.Items)}, err
	}
	return reply, nil
}

// knowsSetting reports whether the client has announced the feature of a subscription's setting, if that has one.
func (c *conn) knowsSetting(id protocol.SettingID) bool {
	switch {
	case id == protocol.SettingRate:
		return c.knowsRate
	case id >= protocol.SettingFair && id <= protocol.SettingRetain:
		return c.knowsKeys
	case id == protocol.SettingBackoffFreesKey:
		return c.knowsBackoff
	case id == protocol.SettingInheritKey, id == protocol.SettingInheritPriority:
		return c.knowsInherit
	}
	return true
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
	return protocol.AsError(g.Denied("PRODUCE to one queue", protocol.RightAlter, access.ResourceTopic, topic))
}

package server

import (
	"slices"

	"github.com/millrace-mq/millrace/broker/server/service"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/protocol/settings"
)

// withKnownSettings adapts a reply that contains settings to the client's features, because an older client cannot
// decode settings and filters that it does not know. The reply may have been encoded by another node, so it is decoded
// first. Other replies are returned unchanged.
func withKnownSettings(features uint64, op protocol.Opcode, reply message) (message, error) {
	switch op {
	case protocol.OpTopicDefine, protocol.OpTopicLabels, protocol.OpSubscriptionShowPartial, protocol.OpSubscriptionListPartial:
		// Released brokers answer these requests with all of their settings, so every client that sends them can decode
		// those.
		features |= settings.ReleasedFeatures
	}
	switch op {
	case protocol.OpTopicCreate, protocol.OpTopicAlter, protocol.OpTopicDescribe, protocol.OpTopicDefine:
		// Such a client can decode settings that it does not know.
		if features&protocol.FeatureTaggedFields != 0 {
			break
		}
		var info protocol.TopicInfo
		err := info.Decode(reply.AppendTo(nil))
		info.Settings = shown(features, info.Settings)
		return &info, err
	case protocol.OpTopicLabels:
		var m settingrules.TopicLabelReply
		err := m.Decode(reply.AppendTo(nil))
		m.Defaults = shown(features, m.Defaults)
		return &m, err
	case protocol.OpSubscriptionCreate, protocol.OpSubscriptionShow, protocol.OpSubscriptionShowPartial:
		var info protocol.SubscriptionInfo
		err := info.Decode(reply.AppendTo(nil))
		info.Spec = shownSpec(features, info.Spec)
		return &info, err
	case protocol.OpSubscriptionList, protocol.OpSubscriptionListPartial:
		var all protocol.SubscriptionListReply
		err := all.Decode(reply.AppendTo(nil))
		page := protocol.SubscriptionListReply{More: all.More}
		for _, info := range all.Items {
			info.Spec = shownSpec(features, info.Spec)
			// A filter is longer in its tagged form, so the adapted page may hold fewer queues.
			if !page.AddIfFits(info) {
				page.More = true
				break
			}
		}
		return service.Counted{Reply: &page, Items: len(page.Items)}, err
	}
	return reply, nil
}

// shown removes the settings that a client with these features must not be shown.
func shown[List ~[]protocol.Setting](features uint64, list List) List {
	return slices.DeleteFunc(list, func(s protocol.Setting) bool { return !settings.Shown(features, s.ID, s.Value) })
}

// shownSpec is shown for a queue. Its filter is sent in the form that the client reads, or left out if the client knows
// no filters.
func shownSpec(features uint64, spec protocol.SubscriptionSpec) protocol.SubscriptionSpec {
	spec.Settings = shown(features, spec.Settings)
	switch {
	case features&protocol.FeatureTaggedFields != 0:
		return settingrules.WithTaggedFilter(spec)
	case features&protocol.FeatureFilters == 0:
		spec.Match = ""
	}
	return spec
}

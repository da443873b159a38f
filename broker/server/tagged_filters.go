package server

import (
	"github.com/millrace-mq/millrace/broker/server/service"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// withTaggedFilters gives the queues in a reply the form that protocol.FeatureTaggedFields asks for. The reply may have
// been encoded by another node, so it is decoded first. Other replies are returned unchanged.
func withTaggedFilters(op protocol.Opcode, reply message) (message, error) {
	switch op {
	case protocol.OpSubscriptionCreate, protocol.OpSubscriptionShow, protocol.OpSubscriptionShowPartial:
		var info protocol.SubscriptionInfo
		err := info.Decode(reply.AppendTo(nil))
		info.Spec = settingrules.WithTaggedFilter(info.Spec)
		return &info, err
	case protocol.OpSubscriptionList, protocol.OpSubscriptionListPartial:
		var all protocol.SubscriptionListReply
		err := all.Decode(reply.AppendTo(nil))
		page := protocol.SubscriptionListReply{More: all.More}
		for _, info := range all.Items {
			info.Spec = settingrules.WithTaggedFilter(info.Spec)
			// A filter is longer in its tagged form, so the page may hold fewer queues.
			if !page.AddIfFits(info) {
				page.More = true
				break
			}
		}
		return service.Counted{Reply: &page, Items: len(page.Items)}, err
	}
	return reply, nil
}

package coordinator

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/broker/group"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// A member of Kafka's consumer protocol is a native member: the broker assigns its partitions. The group's state
// machine also keeps its encoded kafkawire.GroupDetails.

// consumerDetails returns the details of a member of Kafka's consumer protocol, and the zero value for any other.
func consumerDetails(m group.MemberView) kafkawire.GroupDetails {
	if m.Details == "" {
		return kafkawire.GroupDetails{}
	}
	d, _ := kafkawire.GroupDetailsOf(&protocol.GroupJoin{Flags: protocol.GroupDetails, Client: m.Details}) // Join has checked them
	return d
}

// checkReleased refuses a join that would take the instance name of a static member of Kafka's consumer protocol,
// unless that member has released it; mu is held.
func (g *coordinator) checkReleased(join *protocol.GroupJoin) error {
	members, _ := g.machine.View()
	for _, m := range members {
		if m.Instance == "" || m.Instance != join.Instance || m.ID == join.Member {
			continue
		}
		if c := consumerDetails(m).Consumer; c.ID != "" && !c.Released {
			return &protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("member %q of group %q still has the instance name %q", c.ID, g.name, m.Instance),
				Hint: "stop that process, or wait until its session expires"}
		}
	}
	return nil
}

// describeNative describes a member whose partitions the broker assigns, for the Kafka gateway. Topics that the user
// may not see (hidden) are left out. Named lists the topics that the member has subscribed to by name, as opposed to by
// a pattern.
func describeNative(m group.MemberView, host string, hidden func(topic string) bool) kafkawire.Member {
	details := consumerDetails(m)
	out := kafkawire.Member{ID: m.ID, Host: host, Consumer: details.Consumer}
	for i, topic := range m.Topics {
		if hidden(topic) {
			continue
		}
		out.Topics = append(out.Topics, topic)
		if _, named := slices.BinarySearch(details.Named, i); named {
			out.Named = append(out.Named, topic)
		}
	}
	return out
}

// findMember answers the gateway's question about one native member. It returns the member's topics, and the partitions
// that it owns with their epochs, without those that the user may not see; mu is held.
func (g *coordinator) findMember(c kafkawire.Caller, hidden func(topic string) bool) kafkawire.GroupReply {
	id, outcome := g.findNative(c)
	if outcome != kafkawire.OK {
		return kafkawire.GroupReply{Outcome: outcome}
	}
	members, partitions := g.machine.View()
	m := members[slices.IndexFunc(members, func(m group.MemberView) bool { return m.ID == id })]
	out := describeNative(m, "", hidden)
	out.Instance = m.Instance
	for _, p := range partitions {
		if p.Owner == id && !hidden(p.Topic) {
			out.Owned = append(out.Owned, kafkawire.Offset{Topic: p.Topic, Partition: p.Number, Epoch: p.Epoch})
		}
	}
	return kafkawire.GroupReply{Members: []kafkawire.Member{out}}
}

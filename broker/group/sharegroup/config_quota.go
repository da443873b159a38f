package sharegroup

import (
	"maps"

	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// userLabel names the user who last set a config of the group.
const userLabel = "millrace.user"

// cost returns how many bytes a group's configs count against their user's share. Each group also takes one of a
// limited number of queues, so even a tiny one costs its part of the total.
func cost(set settingrules.Labels) (n int) {
	for name, value := range set {
		n += len(name) + len(value)
	}
	return max(n, settingrules.MaxTopicLabelBytes/settingrules.MaxQueues)
}

// charge checks that a user has room to store the configs set for the group name, and returns them with userLabel
// added, which makes the group count as that user's. Each user gets only a share of the space, since one could
// otherwise prevent all others from storing configs and resetting offsets. Without a user, or with nothing to set,
// there is no check. The lock is held.
func (s *Groups) charge(user, name string, set settingrules.Labels) (settingrules.Labels, error) {
	if user == "" || len(set) == 0 {
		return set, nil
	}
	var usage clientmem.FairShare
	var held int // what the group already costs this user
	next, b := settingrules.Labels{}, s.broker
	for group := range b.Generations(b.LocalTopic(kafkawire.ConfigTopic).ID) {
		stored, err := s.load(group)
		if err != nil {
			return nil, err
		}
		usage.Add(stored[userLabel], cost(stored))
		if group == name {
			maps.Copy(next, stored)
		}
	}
	if next[userLabel] == user {
		held = cost(next)
	}
	set = maps.Clone(set)
	set[userLabel] = user
	maps.Copy(next, set)
	if cost(next)-held > max(usage.Room(user, settingrules.MaxTopicLabelBytes), 0) {
		return nil, &protocol.Error{Code: protocol.Quota, Detail: "user " + user + " has no room for more group configs", Setting: "group_configs",
			Hint: "delete the configs of unused groups"}
	}
	return set, nil
}

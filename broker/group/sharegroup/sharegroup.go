// Package sharegroup is the coordinator's part of Kafka's share groups: their members, their configs and the reset of
// their offsets. A share group's messages belong to a queue of its name on each topic.
//
// Configs are labels in a topic of their own, because they arrive before any of the group's topics is known. A config
// reaches a queue only when either is created or changed, so that it does not undo an operator's change of the queue.
package sharegroup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"unicode/utf8"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

const (
	maxText  = 255  // bytes of a member's ID, client, host and rack
	listPage = 1000 // groups
)

// Groups serves the verbs of share groups. It is safe for concurrent use.
type Groups struct {
	broker          *broker.Broker
	isConsumerGroup func(name string) bool
	members         members
	writing         chan struct{} // capacity 1: full while kafkawire.ConfigTopic is being changed
}

// New returns the share groups of a broker.
func New(b *broker.Broker, isConsumerGroup func(name string) bool) *Groups {
	return &Groups{broker: b, isConsumerGroup: isConsumerGroup, members: members{groups: map[string]*group{}}, writing: make(chan struct{}, 1)}
}

// Serve executes a request that has Sharing. The caller has checked the opcode's right on the group, and that this node
// is the coordinator and has current metadata.
func (s *Groups) Serve(ctx context.Context, name string, q *kafkawire.GroupCall) (r kafkawire.GroupReply, err error) {
	if !utf8.ValidString(name) {
		return r, badRequest("the name of a share group must be UTF-8")
	}
	c := callerOf(ctx, q)
	switch q.Verb {
	case kafkawire.ShareHeartbeat:
		r.Outcome, err = s.heartbeat(ctx, c, name, q.Sharing.Member, &r.Sharing)
	case kafkawire.ShareConfigure:
		err = s.configure(ctx, c, name, q.Sharing.Remove, q.Sharing.Set)
	case kafkawire.ShareReset:
		r.Outcome, err = s.reset(ctx, c, name, q.Sharing.Reset)
	case kafkawire.ShareDescribe:
		r.Sharing, err = s.describe(ctx, c, name)
		if err == nil && q.Sharing.Settings {
			err = s.addSettings(name, r.Sharing.Topics)
		}
	case kafkawire.ShareCheckName:
		// Native clients can create a consumer group with a share group's name. The name then does not count as a share
		// group's.
		if s.exists(name) && !s.isConsumerGroup(name) {
			r.Outcome = kafkawire.ShareGroup
		}
	case kafkawire.ShareList:
		r.Sharing = s.list(c, q.Sharing)
	default:
		err = badRequest("%.20q is not a verb of share groups", q.Verb)
	}
	return r, err
}

func badRequest(format string, args ...any) error {
	return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf(format, args...)}
}

// checkMember validates the fields of a member's heartbeat.
func checkMember(m kafkawire.ShareMember) error {
	switch {
	case m.ID == "" || m.Epoch < kafkawire.ShareLeaveEpoch:
		return badRequest("the member has no ID, or an invalid epoch")
	case m.Epoch == kafkawire.ShareJoinEpoch && len(m.Topics) == 0:
		return badRequest("a member's first heartbeat must name its topics")
	case max(len(m.ID), len(m.Client), len(m.Host), len(m.Rack)) > maxText:
		return badRequest("the member's ID, client, host or rack has more than %d bytes", maxText)
	case len(m.Topics) > protocol.MaxGroupTopicsInParts:
		return badRequest("the member has more than %d topics", protocol.MaxGroupTopicsInParts)
	}
	return nil
}

// heartbeat serves the heartbeat of a share group's member: it lets the member join, stay or leave, and fills r with
// the member's epoch, assignment and the group's configs. The assignment is all of the member's topics that have the
// group's queue, because members share a queue instead of dividing partitions. A new group may not take the name of a
// consumer group.
func (s *Groups) heartbeat(ctx context.Context, c caller, name string, m kafkawire.ShareMember, r *kafkawire.ShareReply) (kafkawire.Outcome, error) {
	if err := checkMember(m); err != nil {
		return "", err
	}
	if err := c.require(protocol.RightRead, access.ResourceTopic, m.Topics...); err != nil {
		return "", err
	}
	if m.Epoch == kafkawire.ShareJoinEpoch && s.isTaken(name) {
		return kafkawire.ConsumerGroup, nil
	}
	stored, err := s.load(name)
	if err != nil {
		return "", err
	}
	slices.Sort(m.Topics)
	m.Topics = slices.Compact(m.Topics)
	topics, outcome := s.members.beat(s.broker.Steady(), c.user, name, m, sessionOf(stored))
	if outcome != kafkawire.OK || m.Epoch == kafkawire.ShareLeaveEpoch {
		r.Epoch = m.Epoch
		return outcome, nil
	}
	// Check the stored topics too, because a right may have been revoked since the member named them.
	if err := c.require(protocol.RightRead, access.ResourceTopic, topics...); err != nil {
		return "", err
	}
	if err := s.finishReset(ctx, name); err != nil {
		return "", err
	}
	if err := s.findQueues(ctx, name, topics, r); err != nil {
		return "", err
	}
	r.Epoch, outcome = s.members.assign(s.broker.Steady(), name, m.ID, xxhash.Sum64String(fmt.Sprint(r.Topics)))
	// The configs are read after the queues are marked. A concurrent change therefore finds the queues, or shows here.
	r.Configs, err = s.configs(name)
	return outcome, err
}

// isTaken reports whether a share group would be new, and have the name of a consumer group.
func (s *Groups) isTaken(name string) bool {
	return !s.exists(name) && s.isConsumerGroup(name)
}

// exists reports whether there is a share group of that name: one with members, or with a queue that is labelled as its
// own.
func (s *Groups) exists(name string) bool {
	return s.members.count(s.broker.Steady(), name) > 0 || len(s.topicsOf(name)) > 0
}

// findQueues lists a share group's topics in r.Topics if they have the group's queue, and in r.Missing if they do not.
// It adopts a queue when it first finds it. Topics that do not exist are left out.
func (s *Groups) findQueues(ctx context.Context, name string, topics []string, r *kafkawire.ShareReply) error {
	for _, topic := range topics {
		t := s.broker.LocalTopic(topic)
		if t.ID == 0 || topic == kafkawire.ConfigTopic {
			continue
		}
		set, err := s.labelsOf(topic, name)
		if err == nil && set[settingrules.ShareAdopted] == "" {
			err = s.adopt(ctx, topic, name)
		}
		switch {
		case err == nil:
			r.Topics = append(r.Topics, kafkawire.ShareTopic{Name: topic, ID: t.ID, Partitions: t.Partitions})
		case errors.Is(err, protocol.UnknownSubscription):
			r.Missing = append(r.Missing, topic)
		case !errors.Is(err, code.ErrUnknownTopic) && !errors.Is(err, code.ErrDeleted):
			return err
		}
	}
	return nil
}

// adopt labels the queue name of a topic as belonging to a share group. The label is stored, so the group still exists
// and is listed while it has no members.
//
// A queue that a gateway has created gets the usual dead-letter topic here. The gateway cannot name that topic itself:
// its client may lack the right, and the missing dead letters are what tells its queues from native ones.
func (s *Groups) adopt(ctx context.Context, topic, name string) error {
	// The labels are read after the settings, so a concurrent adoption that has changed those has left its mark.
	spec, err := s.specOf(topic, name)
	if err != nil {
		return err
	}
	set, err := s.labelsOf(topic, name)
	if err != nil || set[settingrules.ShareAdopted] != "" {
		return err
	}
	mark := set[settingrules.ShareGroup]
	if mark == "" || settingrules.CreatedByShareGroup(mark, &spec) && mark != settingrules.ShareCreated {
		mark = settingrules.ShareMark(&spec)
		if err := s.broker.LabelSubscription(ctx, topic, name, nil, settingrules.Labels{settingrules.ShareGroup: mark}); err != nil {
			return err
		}
	}
	letters := settingrules.DefaultDeadLetter(topic)
	needsLetters := mark == settingrules.ShareCreated && spec.DeadLetter == protocol.NoDeadLetter
	mayHaveLetters := letters != protocol.NoDeadLetter && protocol.ValidClientTopic(letters) == nil
	if needsLetters && mayHaveLetters {
		change := &protocol.SubscriptionSpec{Name: name, DeadLetter: letters}
		err := s.broker.AlterSubscription(ctx, topic, change)
		if errors.Is(err, protocol.Fenced) { // another node has changed the queue; the next heartbeat tries again
			return nil
		}
		if err != nil {
			return err
		}
	}
	return s.broker.LabelSubscription(ctx, topic, name, nil, settingrules.Labels{settingrules.ShareAdopted: "true"})
}

func (s *Groups) specOf(topic, name string) (protocol.SubscriptionSpec, error) {
	t, err := s.broker.Topic(topic)
	if err != nil {
		return protocol.SubscriptionSpec{}, err
	}
	info, err := t.Subscription(&protocol.SubscriptionName{Name: name})
	return info.Spec, err
}

func (s *Groups) labelsOf(topic, name string) (settingrules.Labels, error) {
	t, err := s.broker.Topic(topic)
	if err != nil {
		return nil, err
	}
	set, _, err := t.SubscriptionLabels(name)
	return set, err
}

// isMarked reports whether the topic has a queue of that name which belongs to a share group. The queues of
// kafkawire.ConfigTopic only carry configs, and do not count.
func isMarked(t *broker.Topic, name string) bool {
	set, _, err := t.SubscriptionLabels(name)
	return err == nil && set[settingrules.ShareGroup] != "" && t.Name() != kafkawire.ConfigTopic
}

// topicsOf returns the topics that have a marked queue of the group.
func (s *Groups) topicsOf(name string) (list []kafkawire.ShareTopic) {
	for _, t := range s.broker.Topics() {
		// Generation takes no lock, so an unrelated topic that waits for its disk delays no group.
		if s.broker.Generation(t.ID(), name) != 0 && isMarked(t, name) {
			list = append(list, kafkawire.ShareTopic{Name: t.Name(), ID: t.ID(), Partitions: uint32(len(t.Partitions()))})
		}
	}
	return list
}

// describe returns the topics, members and configs of a share group, without what the caller may not see.
func (s *Groups) describe(ctx context.Context, c caller, name string) (r kafkawire.ShareReply, err error) {
	if err := s.finishReset(ctx, name); err != nil { // an interrupted reset may have left the group without a queue
		return r, err
	}
	hidden := func(topic string) bool { return !c.may(protocol.RightDescribe, access.ResourceTopic, topic) }
	for _, t := range s.topicsOf(name) {
		if hidden(t.Name) {
			r.Hidden = true
		} else {
			r.Topics = append(r.Topics, t)
		}
	}
	r.Epoch, r.Members = s.members.view(s.broker.Steady(), name)
	r.Taken = !r.Exists() && s.isConsumerGroup(name)                // the name belongs to a consumer group
	if !c.may(protocol.RightDescribe, access.ResourceGroup, name) { // the user may see only the configs
		r.Members = nil
	}
	for i, m := range r.Members {
		r.Partial = r.Partial || slices.ContainsFunc(m.Topics, hidden)
		r.Members[i].Topics = slices.DeleteFunc(slices.Clone(m.Topics), hidden)
	}
	r.Configs, err = s.configs(name)
	return r, err
}

// addSettings fills in the settings of the group's queues.
func (s *Groups) addSettings(name string, topics []kafkawire.ShareTopic) error {
	for i := range topics {
		spec, err := s.specOf(topics[i].Name, name)
		if err != nil {
			return err
		}
		topics[i].Settings = spec.Settings
	}
	return nil
}

// names returns the groups that have members or marked queues, with repeats.
func (s *Groups) names() []string {
	names := s.members.names(s.broker.Steady())
	for _, t := range s.broker.Topics() {
		for name := range s.broker.Generations(t.ID()) {
			if isMarked(t, name) {
				names = append(names, name)
			}
		}
	}
	return names
}

// list returns one page of the share groups that the caller may list, in the order of their names. With q.Stored, those
// are the groups that have stored configs.
func (s *Groups) list(c caller, q *kafkawire.ShareRequest) (r kafkawire.ShareReply) {
	var names []string
	if b := s.broker; q.Stored {
		names = slices.Collect(maps.Keys(b.Generations(b.LocalTopic(kafkawire.ConfigTopic).ID)))
	} else {
		names = s.names()
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		if name <= q.After || !c.mayList(name) {
			continue
		}
		if len(r.Groups) == listPage {
			r.More = true
			break
		}
		r.Groups = append(r.Groups, kafkawire.ShareSummary{Name: name, Members: s.members.count(s.broker.Steady(), name)})
	}
	return r
}

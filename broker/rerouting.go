package broker

import (
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// CheckRerouting refuses to add partitions or change key_hash if that would harm a partition on this node. Keys and
// message IDs then go to other partitions, which lack their earlier messages: a queue or group would get them out of
// order, compaction would keep a key's old value, and after a change of key_hash a repeated ID would be stored again. The
// topic's settings count as they will be after the changes. A partition that could not be opened is assumed to be harmed.
//
// Errors: protocol.BadRequest.
func (t *Topic) CheckRerouting(changes protocol.TopicSettings, accepted settingrules.Reordering) error {
	// A request with an older revision changes nothing.
	if t.outdates(changes) {
		return nil
	}
	s, err := t.altered(changes)
	// Pass invalid changes, which Alter reports, and changes that move no key to another partition.
	if err != nil || !movesKeys(t.Settings(), &s) {
		return nil
	}
	for _, p := range t.Partitions() {
		if err := t.checkReroutingOf(p, &s, accepted); err != nil {
			return err
		}
	}
	return nil
}

// movesKeys reports whether a change of settings sends some keys to other partitions.
func movesKeys(before, after *Settings) bool {
	return after.Partitions > before.Partitions || after.KeyHash != before.KeyHash && after.Partitions > 1
}

// checkReroutingOf is CheckRerouting for one partition, and the settings s after the change.
func (t *Topic) checkReroutingOf(p *Partition, s *Settings, accepted settingrules.Reordering) error {
	unavailable := p.PartLog().Unavailable()
	switch {
	case unavailable == nil:
		if err := p.CheckMovingKeys(s, accepted); err != nil {
			return err
		}
		if s.KeyHash == t.Settings().KeyHash {
			return nil
		}
		return p.CheckRerouting(s.IDWindow)
	case !errors.Is(unavailable, code.ErrUnavailable): // another node leads it
		return nil
	case t.dependsOnKeys(s):
		return &protocol.Error{Code: protocol.BadRequest, Setting: "partitions", Hint: "restore or repair it",
			Detail: fmt.Sprintf("topic %s cannot gain partitions or change key_hash while one with the earlier messages of its keys is not served: %s", t.name, code.Of(unavailable).Detail)}
	case min(s.IDWindow, t.Settings().IDWindow) > 0:
		return &protocol.Error{Code: protocol.BadRequest, Setting: "id_window",
			Detail: "topic " + t.name + " cannot gain partitions or change key_hash while one that may remember message IDs is not served: " + code.Of(unavailable).Detail,
			Hint:   "restore or repair it; or accept duplicates by setting id_window=0 in the same request, and restore the window afterwards"}
	}
	return nil
}

// dependsOnKeys reports whether the topic, with the settings s, needs all messages of a key in one partition.
func (t *Topic) dependsOnKeys(s *Settings) bool {
	if s.Cleanup&protocol.CleanupCompact != 0 {
		return true
	}
	t.subs.mu.Lock()
	defer t.subs.mu.Unlock()
	for _, q := range t.subs.byName {
		if partition.KeySetting(q.spec.Settings) != "" {
			return true
		}
	}
	return false
}

// DependsOnKeys reports whether a topic, after the changes, is compacted or has a queue with a rule for the jobs of a key.
func (b *Broker) DependsOnKeys(topic string, changes protocol.TopicSettings) bool {
	t, exists := b.topics.get(topic)
	if !exists {
		return false
	}
	s, err := t.altered(changes)
	return err == nil && t.dependsOnKeys(&s)
}

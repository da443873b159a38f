package coordinator

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/group"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// failure is a record that holds up a partition, as its owner has reported it.
type failure struct {
	grant  group.Grant
	record activity.FailingRecord
}

// Failing replaces the member's list of failing records. It keeps at most one for each partition that the member owns.
//
// Errors: protocol.Fenced if the group has no members any more.
func (k *Membership) Failing(m *protocol.GroupFailing) error {
	g := k.group
	return k.call(func(machine *group.Group, _ int64) ([]group.Event, error) {
		now := time.Unix(0, g.groups.broker.Now()).UTC()
		var list []failure
		for _, it := range m.Items {
			grant := group.Grant{Partition: group.Partition{Topic: it.Topic, Number: it.Partition}, Epoch: it.Epoch}
			listed := slices.ContainsFunc(list, func(f failure) bool { return f.grant == grant })
			if listed || !machine.Holds(k.member, grant) {
				continue
			}
			age := time.Duration(min(it.AgeMillis, uint64(now.UnixMilli()))) * time.Millisecond
			text := display.Clip(display.ErrorLine(strings.ToValidUTF8(it.Error, "\uFFFD")), protocol.MaxFailingError)
			list = append(list, failure{grant, activity.FailingRecord{
				Topic: it.Topic, Partition: it.Partition, Offset: it.Offset, Attempts: it.Attempts,
				Since: now.Add(-age).Truncate(time.Second), Error: strings.Clone(text),
				Kind: knownKind(it.Kind), SkipTo: it.SkipTo, OwnOffsets: it.OwnOffsets,
				Member: k.client, Host: k.options.Host,
			}})
		}
		if g.failing == nil {
			g.failing = make(map[*Membership][]failure)
		}
		g.failing[k] = list
		return nil, nil
	})
}

// knownKind returns the constant for a reported kind of failure, so that no text of the member is kept.
func knownKind(reported string) string {
	for _, kind := range []string{protocol.FailingDamage, protocol.FailingLetter, protocol.FailingResume, protocol.FailingRunning} {
		if kind == reported {
			return kind
		}
	}
	return protocol.FailingHandler
}

// pruneFailing forgets the empty lists, and those of memberships that have ended; mu is held.
func (g *coordinator) pruneFailing() {
	maps.DeleteFunc(g.failing, func(k *Membership, list []failure) bool {
		return len(list) == 0 || g.members[k.number] != k
	})
}

// failingRecords lists the reported records whose partitions have not changed owners since. No lock is held.
func (g *coordinator) failingRecords() (list []activity.FailingRecord) {
	g.mu.Lock() // it changes nothing, so the work of unlock is not needed
	defer g.mu.Unlock()
	for k, failures := range g.failing {
		for _, f := range failures {
			if g.members[k.number] == k && g.machine.Holds(k.member, f.grant) {
				list = append(list, f.record)
			}
		}
	}
	return list
}

// Failing returns the records that hold up the partitions of a group, in no order. It asks no other node.
func (s *Groups) Failing(name string) []activity.FailingRecord {
	if g := s.find(name); g != nil {
		return g.failingRecords()
	}
	return nil
}

// AllFailing is Failing for every group that has such records.
func (s *Groups) AllFailing() map[string][]activity.FailingRecord {
	all := make(map[string][]activity.FailingRecord)
	for _, g := range s.list() {
		if list := g.failingRecords(); len(list) > 0 {
			all[g.name] = list
		}
	}
	return all
}

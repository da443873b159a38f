package coordinator

import (
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/partition/commits"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/offset"
)

// state is what a partition's log says of one group.
type state struct {
	Committed uint64 `json:"committed"`
	Epoch     uint32 `json:"epoch"` // of the newest OWNER record; 0 = there is none
	Member    uint64 `json:"member"`
	Instance  []byte `json:"instance,omitempty"`
	Spent     uint32 `json:"spent"` // the next owner's epoch must be higher

	Full     bool          `json:"full,omitempty"`      // the partition has no room for the group
	NoMemory bool          `json:"no_memory,omitempty"` // likewise, the memory budget of its leader
	Idle     time.Duration `json:"idle,omitempty"`      // see commits.Groups.Idle

	Lag *commits.Lag `json:"lag,omitempty"` // only for Describe, and only if the partition can be read

	unanswered bool // see unknown
}

// unknown is the state of a partition that has no reachable leader.
var unknown = state{Committed: offset.None, unanswered: true}

// stateOf reads a group's state in a partition that this node leads.
func stateOf(p *broker.Partition, group string) state {
	groups := p.Groups()
	s := groups.State(group)
	return state{Committed: s.Committed, Epoch: s.Owner.Epoch, Member: s.Owner.Member, Instance: []byte(s.Owner.Instance),
		Spent: groups.Epoch(group), Full: groups.Refuses(group), NoMemory: !groups.FitsMemory(group), Idle: groups.Idle(group)}
}

// knows reports whether the group has committed in the partition or owned it.
func (s *state) knows() bool { return s.Committed != offset.None || s.Epoch != 0 }

// snapshot returns a group's state in each partition of a topic. It is called under the coordinator's lock, so in a
// cluster it returns what was fetched before.
type snapshot func(t *broker.Topic) []state

// snapshot prepares to read the state of a group in some topics. In a cluster it asks their leaders now.
func (s *Groups) snapshot(group string, topics ...*broker.Topic) snapshot {
	read, _ := s.trySnapshot(group, topics...) // the group works in the other partitions meanwhile
	return read
}

// trySnapshot is like snapshot, but also returns an error if the state of a partition is unknown.
func (s *Groups) trySnapshot(group string, topics ...*broker.Topic) (snapshot, error) {
	if s.leaders != nil {
		return s.leaders.snapshot(group, topics)
	}
	return func(t *broker.Topic) []state {
		parts := t.Partitions()
		list := make([]state, len(parts))
		for i, p := range parts {
			list[i] = stateOf(p, group)
		}
		return list
	}, nil
}

// lagOf measures a group's lag in a partition that this node leads, or returns nil if that cannot be read. started says
// that the group has a position in another partition of the topic. If it has none here, its lag then counts from the
// first retained record.
func lagOf(p *broker.Partition, committed uint64, started bool) *commits.Lag {
	if start := p.PartLog().StreamStart(); committed == offset.None && started && start < p.PartLog().Visible().Offset {
		committed = start
	}
	l, err := p.Groups().Lag(committed)
	if err != nil {
		return nil
	}
	return new(p.WithoutAborted(l))
}

// own appends the OWNER record r, which gives the partition to a member or to nobody, and returns its log index. late
// says that the partition was added after the group began to read the topic. A group without a position there is then
// given the offset 0, so that it gets the first messages or learns of their loss. This holds for a record that names no
// member too. Such a record is the partition's first if the grant before it has failed, and a later coordinator could
// then no longer tell that the partition is late.
func own(p *broker.Partition, r *protocol.OwnerRecord, late bool) (index uint64, err error) {
	if late && p.Groups().State(r.Group).Committed == offset.None {
		return p.Groups().Begin(r, 0)
	}
	index, _, err = p.Groups().Reposition(r, nil)
	return index, err
}

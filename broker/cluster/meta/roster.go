package meta

import (
	"maps"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/protocol"
)

// The sealed file in which a standalone broker keeps its Rosters, as JSON.
const (
	RostersFile    = "ROSTERS"
	RostersKind    = "rosters"
	RostersVersion = 1
)

// MaxRosterMembers bounds the members of all rosters together.
const MaxRosterMembers = 10_000

// Roster is what the next coordinator must know of a classic group: who may still be working, and under which
// generation they may commit. Subscriptions and assignments are left out, because members bring them when they rejoin.
type Roster struct {
	Version    uint64         `json:"version"` // 0 = the group has no roster
	Type       string         `json:"type"`
	Generation int32          `json:"generation"`
	Members    []RosterMember `json:"members"`
	Topics     []TopicHash    `json:"topics,omitempty"` // that the generation reads; none = any
}

// TopicHash stands for a topic's name, so that a roster stays small.
type TopicHash uint32

// HashTopic returns the hash of a name.
func HashTopic(name string) TopicHash { return TopicHash(xxhash.Sum64String(name)) }

// Reads reports whether a member of the group may be reading a topic. A group that has had no generation reads nothing.
// A roster without topics, as when there were too many to store, may read any.
func (r Roster) Reads(topic string) bool {
	return r.Generation != 0 && (len(r.Topics) == 0 || slices.Contains(r.Topics, HashTopic(topic)))
}

// RosterMember is a member of a Roster.
type RosterMember struct {
	ID        uint64        `json:"id"`
	Instance  string        `json:"instance,omitempty"`
	Session   time.Duration `json:"session"`
	Rebalance time.Duration `json:"rebalance"`
}

// SetRoster replaces the roster whose version precedes that of Roster, or removes it if Roster has no members.
type SetRoster struct {
	Group  string `json:"group"`
	Roster Roster `json:"roster"`
}

// Rosters are the rosters by group, as they are stored.
type Rosters map[string]Roster

// RosterTable holds the rosters of all groups. The zero value is empty.
//
// Ownership: not safe for concurrent use. The rosters in it are immutable.
type RosterTable struct {
	rosters Rosters
	members int // of all rosters
}

// NewRosterTable returns a table that owns rosters.
func NewRosterTable(rosters Rosters) RosterTable {
	t := RosterTable{rosters: rosters}
	for _, roster := range rosters {
		t.members += len(roster.Members)
	}
	return t
}

// All returns the rosters, which must not be modified and are valid until the next Set.
func (t *RosterTable) All() Rosters { return t.rosters }

// Clone returns a table that can be changed independently.
func (t *RosterTable) Clone() RosterTable { return RosterTable{maps.Clone(t.rosters), t.members} }

// Check refuses a change that Set must not be given.
//
// Errors: protocol.Fenced if another coordinator has changed the roster; protocol.Quota.
func (t *RosterTable) Check(c *SetRoster) error {
	if c.Roster.Version != t.rosters[c.Group].Version+1 {
		return refuse(protocol.Fenced, "another coordinator has changed group %q", c.Group)
	}
	if n := t.membersAfter(c); n > MaxRosterMembers {
		return &protocol.Error{Code: protocol.Quota, Detail: "members of groups with a custom assignor", Actual: uint64(n), Limit: MaxRosterMembers, Setting: "classic_members"}
	}
	return nil
}

// Set makes a change that Check has accepted.
func (t *RosterTable) Set(c *SetRoster) {
	t.members = t.membersAfter(c)
	if len(c.Roster.Members) == 0 {
		delete(t.rosters, c.Group)
		return
	}
	if t.rosters == nil {
		t.rosters = Rosters{}
	}
	t.rosters[c.Group] = c.Roster
}

func (t *RosterTable) membersAfter(c *SetRoster) int {
	return t.members - len(t.rosters[c.Group].Members) + len(c.Roster.Members)
}

// Rosters returns the rosters of the classic groups. Unlike other results, the map changes with the state.
func (s *State) Rosters() Rosters { return s.rosters.All() }

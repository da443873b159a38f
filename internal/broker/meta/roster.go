package meta

import (
	"encoding/json"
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

// Reads reports whether a member may be reading a topic.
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

// Command returns the change as a command.
func (c *SetRoster) Command() Command {
	encoded, err := json.Marshal(c)
	if err != nil {
		panic(err) // it holds only strings and numbers
	}
	return Command{SetRoster: encoded}
}

func (s *State) setRoster(encoded []byte) (Change, error) {
	var c SetRoster
	if err := json.Unmarshal(encoded, &c); err != nil {
		return Change{}, refuse(protocol.BadRequest, "roster: %v", err)
	}
	rosters, err := s.rosters.With(&c)
	return Change{rosters: rosters}, err
}

// Rosters are the rosters by group. They are immutable.
type Rosters map[string]Roster

// With returns the rosters after a change.
//
// Errors: protocol.Fenced if another coordinator has changed the roster; protocol.Quota.
func (r Rosters) With(c *SetRoster) (Rosters, error) {
	if c.Roster.Version != r[c.Group].Version+1 {
		return nil, refuse(protocol.Fenced, "another coordinator has changed group %q", c.Group)
	}
	next := Rosters{}
	maps.Copy(next, r)
	next[c.Group] = c.Roster
	if len(c.Roster.Members) == 0 {
		delete(next, c.Group)
	}
	if n := next.Members(); n > MaxRosterMembers {
		return nil, &protocol.Error{Code: protocol.Quota, Detail: "members of groups with a custom assignor", Actual: uint64(n), Limit: MaxRosterMembers, Setting: "classic_members"}
	}
	return next, nil
}

// Members counts the members of all rosters.
func (r Rosters) Members() (n int) {
	for _, roster := range r {
		n += len(roster.Members)
	}
	return n
}

// Rosters returns the rosters of the classic groups.
func (s *State) Rosters() Rosters { return s.rosters }

package meta

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/protocol/binding"
)

// snapshot is the stored form of a State, as JSON.
type snapshot struct {
	Nodes      []Node      `json:"nodes"`
	Removed    []NodeID    `json:"removed,omitempty"`
	Group      Partition   `json:"group"`
	Topics     []*Topic    `json:"topics,omitempty"`
	Spent      uint32      `json:"spent,omitempty"`
	Generation uint32      `json:"generation,omitempty"`
	Access     Access      `json:"access"`
	Tombstones []Tombstone `json:"tombstones,omitempty"` // oldest first
	Requests   []uint64    `json:"requests,omitempty"`   // likewise

	Logins  []Login `json:"logins,omitempty"`
	Rosters Rosters `json:"rosters,omitempty"`

	Repeats binding.Repeats `json:"repeats,omitempty"`
}

// Tombstones returns the deleted topics that are remembered, oldest first.
func (s *State) Tombstones() (list []Tombstone) {
	for _, id := range s.tombstones.order {
		list = append(list, s.tombstones.values[id])
	}
	return list
}

// Snapshot returns the stored form of the state, which replaces the commands applied so far.
func (s *State) Snapshot() []byte {
	b, err := json.Marshal(snapshot{Nodes: s.nodes, Removed: s.removed, Group: s.group, Topics: s.Topics(), Spent: s.spent,
		Generation: s.generation, Access: s.access, Tombstones: s.Tombstones(), Requests: s.requests.order, Logins: s.logins, Rosters: s.Rosters(),
		Repeats: s.repeats})
	if err != nil {
		panic(err) // a State holds only strings, numbers and slices
	}
	return b
}

// FromSnapshot reads what Snapshot returned. As in Decode, a field that this version does not know is an error.
func FromSnapshot(b []byte) (*State, error) {
	var stored snapshot
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	err := d.Decode(&stored)
	if err == nil && (len(stored.Nodes) == 0 || slices.Contains(stored.Topics, nil)) {
		err = errors.New("it has no nodes, or an empty topic")
	}
	if err != nil {
		return nil, fmt.Errorf("metadata snapshot is damaged or from a newer version: %w", err)
	}
	s := New(Genesis{Nodes: stored.Nodes, Topics: stored.Topics, Spent: stored.Spent})
	s.removed, s.group, s.generation, s.access = stored.Removed, stored.Group, stored.Generation, stored.Access
	s.logins, s.rosters, s.repeats = stored.Logins, NewRosterTable(stored.Rosters), stored.Repeats
	for _, t := range stored.Tombstones {
		s.tombstones.add(t.ID, t)
	}
	for _, request := range stored.Requests {
		s.requests.add(request, struct{}{})
	}
	return s, nil
}

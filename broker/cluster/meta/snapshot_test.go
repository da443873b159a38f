package meta

import (
	"fmt"
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
)

// fullState returns a state in which no field is zero.
func fullState(t *testing.T) *State {
	s := New(Genesis{Nodes: []Node{{ID: 1, Peer: "a:1", Zone: "a"}, {ID: 2}, {ID: 3}}})
	for i, c := range []Command{
		create(s, "gone", 6, 1),
		create(s, "orders", 7, 2),
		{CreateSubscription: &CreateSubscription{Topic: 6, Spec: protocol.SubscriptionSpec{Name: "work"}, Starts: []uint64{0}}},
		{CreateSubscription: &CreateSubscription{Topic: 7, Created: 5, Spec: protocol.SubscriptionSpec{Name: "work"}, Starts: []uint64{3, 4}}},
		{DeleteTopic: &DeleteTopic{ID: 6, Spent: 40}},
		{SetAccess: &SetAccess{Table: []byte("users")}},
		{AddNode: &AddNode{Node: Node{ID: 4}}},
		{AddLogin: &AddLogin{Login: Login{ID: "hash", User: "alice", Credential: "password", Expires: 9}}},
		{SetRoster: &SetRoster{"g", Roster{Version: 1, Members: []RosterMember{{ID: 1}}}}},
		{Supersede: binding.Attempt{Request: 8, Number: 1}},
		{Reassign: []Move{{PartitionID: PartitionID{Topic: 7}, Nodes: []NodeID{1, 2, 4}}}},
	} {
		c.Request = uint64(100 - i)
		require.NoError(t, apply(t, s, c))
	}
	s.removed = []NodeID{9}
	for field, value := range reflect.ValueOf(s).Elem().Fields() {
		require.False(t, value.IsZero(), "set State.%s here, and store it in snapshot.go", field.Name)
	}
	return s
}

func TestASnapshotHoldsTheWholeState(t *testing.T) {
	s := fullState(t)
	restored, err := FromSnapshot(s.Snapshot())
	require.NoError(t, err)
	require.Equal(t, s, restored)
}

func TestAStoredSnapshotOfLevel3StaysReadable(t *testing.T) {
	stored, err := os.ReadFile("testdata/snapshot-3.json")
	require.NoError(t, err)
	s, err := FromSnapshot(stored)
	require.NoError(t, err)
	require.JSONEq(t, string(stored), string(s.Snapshot()))
	require.EqualValues(t, 1, s.Rosters()["g"].Members[0].ID)
	require.Equal(t, "5", s.Topic("orders").Labels["topic"]["kafka.flush.ms"])
}

func TestAStoredSnapshotStaysReadable(t *testing.T) {
	stored, err := os.ReadFile("testdata/snapshot-1.json")
	require.NoError(t, err)
	s, err := FromSnapshot(stored)
	require.NoError(t, err)
	require.JSONEq(t, string(stored), string(s.Snapshot()))
	require.EqualValues(t, 4, s.Topic("orders").Subscription("work").Start(1))
	require.True(t, s.Applied(100))

	for _, bad := range []string{"", "{}", string(stored[:len(stored)/2]), `{"nodes":[{"id":1}],"topics":[null]}`, strings.Replace(string(stored), `"spent"`, `"future"`, 1)} {
		_, err := FromSnapshot([]byte(bad))
		require.ErrorContains(t, err, "damaged or from a newer version")
	}
}

func TestStoredRepeatsOfLevel5StayReadable(t *testing.T) {
	stored, err := os.ReadFile("testdata/snapshot-5.json")
	require.NoError(t, err)
	s, err := FromSnapshot(stored)
	require.NoError(t, err)
	require.JSONEq(t, string(stored), string(s.Snapshot()))

	late := Command{RemoveLogin: "hash", Attempt: binding.Attempt{Request: 8, Number: 1}}
	require.NoError(t, s.Check(&late))
	c, err := Decode([]byte(`{"request":5,"supersede":{"request":8,"number":2}}`))
	require.NoError(t, err)
	require.NoError(t, apply(t, s, c))
	require.ErrorIs(t, s.Check(&late), binding.ErrSuperseded)
}

func TestStoredEditOfUsersAndRulesStaysReadable(t *testing.T) {
	s := fullState(t)
	before := s.Access()
	c, err := Decode([]byte(`{"request":5,"edit_access":{"version":1,"table":"K2VkaXQ="}}`))
	require.NoError(t, err)
	require.NoError(t, apply(t, s, c))
	require.Equal(t, Access{Version: 2, Table: []byte("users+edit")}, s.Access())
	require.Equal(t, "users", string(before.Table))
	c.Request++
	require.ErrorIs(t, s.Check(&c), protocol.Fenced)
}

func TestAStoredLongAndUnconfirmedFilterStaysReadable(t *testing.T) {
	stored, err := os.ReadFile("testdata/snapshot-7-filter.json")
	require.NoError(t, err)
	s, err := FromSnapshot(stored)
	require.NoError(t, err)
	require.JSONEq(t, string(stored), string(s.Snapshot()))

	const alter = `"alter_subscription":{"topic":7,"generation":1,"spec":{"Name":"work","Match":"%s"},"unconfirmed":%d}`
	const confirm = `"confirm_filter":{"topic":7,"generation":1,"change":%d}`
	for i, step := range []struct {
		command     string
		unconfirmed uint64
	}{
		{fmt.Sprintf(alter, "type=a,b", 12), 12},
		{fmt.Sprintf(confirm, 11), 12},
		{fmt.Sprintf(confirm, 12), 0},
		{fmt.Sprintf(alter, "type=b,a", 13), 0},
	} {
		c, err := Decode(fmt.Appendf(nil, `{"request":%d,%s}`, i+1, step.command))
		require.NoError(t, err)
		require.NoError(t, apply(t, s, c))
		require.Equal(t, step.unconfirmed, s.Topic("orders").Subscription("work").Unconfirmed, step.command)
	}
}

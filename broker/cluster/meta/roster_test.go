package meta

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestRostersAreFencedBoundedAndInSnapshots(t *testing.T) {
	const stored = `{"set_roster":{"group":"g","roster":{"version":1,"type":"connect","generation":7,"members":[{"id":3,"instance":"i","session":1000000000,"rebalance":60000000000}]}}}`
	var c Command
	require.NoError(t, json.Unmarshal([]byte(stored), &c))
	s := New(Genesis{Nodes: []Node{{ID: 1}}})
	_, err := s.Apply(&c)
	require.NoError(t, err)
	s, err = FromSnapshot(s.Snapshot())
	require.NoError(t, err)
	require.Equal(t, Rosters{"g": {1, "connect", 7, []RosterMember{{3, "i", time.Second, time.Minute}}, nil}}, s.Rosters())

	require.ErrorIs(t, s.Check(&c), protocol.Fenced)
	require.ErrorIs(t, s.Check(&Command{SetRoster: &SetRoster{"h", Roster{Version: 1, Members: make([]RosterMember, MaxRosterMembers)}}}), protocol.Quota)
	_, err = s.Apply(&Command{SetRoster: &SetRoster{"g", Roster{Version: 2}}})
	require.NoError(t, err)
	require.Empty(t, s.Rosters())
}

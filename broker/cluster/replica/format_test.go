package replica

import (
	"encoding/hex"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
)

// Nodes of different versions exchange messages, and read the state that an earlier version saved.
func TestFormatsAreStable(t *testing.T) {
	const saved = `{"topic":7,"partition":1,"replica":12,"term":3,"vote":11,"commit":40,` +
		`"members":{"index":9,"voters":[{"id":11,"node":1}],"learners":[{"id":12,"node":2}]},"changes":[41],"lost":"why"}`
	var state savedState
	require.NoError(t, json.Unmarshal([]byte(saved), &state))
	require.Equal(t, savedState{Topic: 7, Partition: 1, Self: 12, Term: 3, Vote: 11, Commit: 40, Changes: []uint64{41}, Lost: "why",
		Members: membership{Index: 9, Voters: []meta.Replica{{ID: 11, Node: 1}}, Learners: []meta.Replica{{ID: 12, Node: 2}}}}, state)

	m := message{group: partition(1), kind: kindAppendReply, flags: flagReject, term: 4, logTerm: 5, count: 6, from: 8, to: 9, index: 10, commit: 11, extra: 12}
	head := m.appendTo(nil)
	require.Equal(t, "0000000000000007"+"00000001"+"0301"+"000000040000000500000006"+
		"00000000000000080000000000000009"+"000000000000000a000000000000000b000000000000000c", hex.EncodeToString(head))
	got, body, err := decodeMessage(append(head, 'x'))
	require.NoError(t, err)
	require.Equal(t, m, got)
	require.Equal(t, "x", string(body))
	require.EqualValues(t, 12, kindUnreadable)

	_, _, err = decodeMessage(head[:headSize-1])
	require.Error(t, err)
	head[12] = byte(kinds)
	_, _, err = decodeMessage(head)
	require.Error(t, err)
}

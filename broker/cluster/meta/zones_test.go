package meta

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAZoneIsCriticalOnlyWhereASaferPlacementExists(t *testing.T) {
	// One letter is a node's zone: those of the voters, then the other nodes. "-" is none, and a capital is being removed.
	for layout, want := range map[string]string{
		"aab c": "a", "baa c": "a", "aaa bc": "a", "abc a": "", "aab b": "", "aab C": "", "a bc": "", "aa bc": "",
		"aabc d": "a", "aabc b": "", "aabbc d": "", "aaabc b": "a", "aaabc a": "", "--- -": "", "--a b": "",
	} {
		var nodes []Node
		var voters []Replica
		for i, zone := range strings.Split(strings.ReplaceAll(layout, " ", ""), "") {
			nodes = append(nodes, Node{ID: NodeID(i + 1), Zone: strings.Trim(zone, "-"), Removing: zone != strings.ToLower(zone)})
			if i < strings.Index(layout, " ") {
				voters = append(voters, Replica{Node: nodes[i].ID})
			}
		}
		require.Equal(t, want, ZonesOf(nodes).Critical(voters), layout)
		require.Equal(t, want, ZonesOf(nodes).CriticalFor(&Partition{Before: voters}), "moving away from %s", layout)
	}
}

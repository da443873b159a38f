package model

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestKeptAllowsOnlyTheRemovalsThatWereAskedFor(t *testing.T) {
	const messageBytes = 100 << 10
	for name, c := range map[string]struct {
		limits Limits
		trim   uint64
		read   []int
		broken Rule
	}{
		"everything":                      {read: []int{0, 1, 2, 3}},
		"an aborted message":              {read: []int{0, 1, 2, 3, 4}, broken: "kept/aborted"},
		"a loss":                          {read: []int{1, 2, 3}, broken: "kept/lost"},
		"an exact trim":                   {trim: 2, read: []int{2, 3}},
		"a trim that ends early":          {trim: 2, read: []int{1, 2, 3}, broken: "kept/trim"},
		"a trim that ends late":           {trim: 2, read: []int{3}, broken: "kept/lost"},
		"the newest that fit":             {limits: Limits{Bytes: 4 * messageBytes}, read: []int{2, 3}},
		"fewer than fit":                  {limits: Limits{Bytes: 4 * messageBytes}, read: []int{3}, broken: "kept/lost"},
		"the latest of each key":          {limits: Limits{Compacts: true}, read: []int{2, 3}},
		"replaced by an aborted message":  {limits: Limits{Compacts: true}, read: []int{3}, broken: "kept/lost"},
		"an unsettled message":            {limits: Limits{Expires: true}, read: []int{1}},
		"an unsettled message is removed": {limits: Limits{Expires: true}, broken: "kept/lost"},
	} {
		var k Kept
		for offset, key := range []string{"a", "b", "a", "b", "a"} {
			k.Messages = append(k.Messages, &KeptMessage{Key: key, Bytes: messageBytes, Outcome: Done, Offset: uint64(offset)})
		}
		k.Messages[1].Held = true
		k.Messages[4].Aborted = true
		k.SetLimits(c.limits)
		k.SetLimits(Limits{}) // what was removed stays so
		k.Trim(c.trim)
		var read []Entry
		for _, number := range c.read {
			read = append(read, Entry{Address: Address{Offset: uint64(number)}, Number: number, Intact: true})
		}
		var broken Rule
		if v := k.Check(read); len(v) > 0 {
			broken = v[0].Rule
		}
		assert.Equal(t, c.broken, broken, name)
	}
}

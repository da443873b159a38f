package model

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDefaultsKeepWorkAndIsolateQueues(t *testing.T) {
	first, copied := Address{Offset: 0}, Address{Offset: 7}
	for name, c := range map[string]struct {
		queue  DefaultQueue
		broken Rule
	}{
		"delivered twice":  {queue: DefaultQueue{Finished: map[int][]Address{0: {first, first}}}},
		"redriven":         {queue: DefaultQueue{Finished: map[int][]Address{0: {first, copied}}, Redriven: true}},
		"lost":             {broken: "work/kept"},
		"expired":          {queue: DefaultQueue{Finished: map[int][]Address{0: {first}}, Expired: 1}, broken: "work/kept"},
		"another's letter": {queue: DefaultQueue{Finished: map[int][]Address{0: {first, copied}}}, broken: "work/isolated"},
	} {
		history := Defaults{Publishes: []Call{{Outcome: Done}, {Outcome: Unknown}}, Queues: []*DefaultQueue{&c.queue}}
		var broken Rule
		for _, violation := range history.Check() {
			broken = violation.Rule
		}
		require.Equal(t, c.broken, broken, name)
	}
}

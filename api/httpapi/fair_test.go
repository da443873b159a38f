package httpapi_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEveryKeyHasOneOf26DeliveriesOnTwelvePartitions(t *testing.T) {
	const keys, rounds = 26, 4
	for _, size := range []int{1, 20} {
		run(t, func(t *testing.T, a *api) {
			a.topic("t", 12)
			a.ok("POST /v1/topics/t/queues", `{"name":"q","settings":{"fair":true}}`)
			for range rounds + 3 {
				a.fill("t", keys)
			}
			var got []string
			for len(got) < keys*rounds {
				values := a.fields(fmt.Sprintf("POST%s/receive?max=%d", q, size), "messages.*.value")
				require.Len(t, values, size)
				got = append(got, values...)
			}
			// The first round discovers the keys.
			for round := range slices.Chunk(got[2*keys:keys*rounds], keys) {
				require.ElementsMatch(t, numbers(keys), round, "max=%d", size)
			}
		})
	}
}

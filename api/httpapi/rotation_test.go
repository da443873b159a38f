package httpapi_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEachTopicHasItsOwnRotation(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		for _, topic := range []string{"a", "b", "c", "d"} {
			a.topic(topic, 4)
		}
		for range 4 {
			a.ok("POST /v1/topics/a/messages", "x")
			a.ok("POST /v1/topics/b/messages", "x")
			a.ok("POST /v1/transactions", `{"messages":[{"topic":"c","value":"x"}]}`)
			a.ok("POST /v1/transactions", `{"messages":[{"topic":"d","value":"x"}]}`)
		}
		for _, topic := range []string{"a", "b", "c", "d"} {
			require.ElementsMatch(t, numbers(4), a.fields("GET /v1/topics/"+topic+"/messages", "*.partition"), topic)
		}
	})
}

// fields returns the values at a path of a response.
func (a *api) fields(line, path string) []string { return strings.Fields(a.ok(line).get(path)) }

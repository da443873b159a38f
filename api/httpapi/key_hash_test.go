package httpapi_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
)

func TestKeysFollowTheTopicsKeyHash(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("_t", 7)
		a.ok("PATCH /v1/topics/_t", `{"settings":{"key_hash":"murmur2"}}`).has("settings.key_hash", "murmur2")
		for i, got := range strings.Fields(a.fill("_t", 20).has("count", "20").get("results.*.partition")) {
			require.Equal(t, fmt.Sprint(client.Murmur2(fmt.Append(nil, i))%7), got)
		}
	})
}

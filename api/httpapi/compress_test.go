package httpapi_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCompressedTopic(t *testing.T) {
	testCompressedTopic(t, "compress", "true", "yes")
	testCompressedTopic(t, "compression", `"lz4"`, "lz4")
}

func testCompressedTopic(t *testing.T, setting, value, shown string) {
	run(t, func(t *testing.T, a *api) {
		a.ok("POST /v1/topics", fmt.Sprintf(`{"name":"t","settings":{%q:%s}}`, setting, value)).has("settings."+setting, shown)
		var body strings.Builder
		text := strings.Repeat("compressible ", 10)
		for i := range 100 {
			fmt.Fprintf(&body, `{"key":"k%d","value":"%s%d"}`+"\n", i, text, i)
		}
		a.lines().ok("POST /v1/topics/t/messages", body.String()).has("count", "100")
		stored, err := strconv.Atoi(a.ok("GET /v1/topics").get("topics.*.bytes"))
		require.NoError(t, err)
		require.Less(t, stored, body.Len()/5)
		require.Contains(t, a.ok("GET /v1/topics/t/messages?from=start&key=k42").get("value"), text+"42")
		a.ok("POST /v1/topics/t/queues", `{"name":"q","from":"start"}`)
		a.ok("POST /v1/topics/t/queues/q/receive?max=1").has("messages.*.value", text+"0")
		require.Contains(t, a.ok("POST /v1/topics/t/queues/q/receive?max=99").get("messages.*.value"), text+"99")
	})
}

package httpapi_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestAChangeOfATopicSaysWhatItRemoves(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1, `"retention":"7d"`)
		for range 15 {
			a.ok("POST /v1/topics/t/messages", strings.Repeat("x", 10_000))
		}
		a.ok("PATCH /v1/topics/t", `{"settings":{"retention_bytes":"100KiB"},"preview":true}`).has("removal.messages", "5").has("removal.at_most", "false")
		a.ok("GET /v1/topics/t", "").has("settings.retention_bytes", "0")
		a.ok("PATCH /v1/topics/t?preview=true", `{"settings":{"cleanup":"compact"}}`).has("removal.compacts", "true").has("settings.cleanup", "delete")
		invalid := a.do("PATCH /v1/topics/t?preview=true", `{"settings":{"archive":"yes","archive_retention":"1d"}}`)
		require.Equal(t, http.StatusBadRequest, invalid.StatusCode)
		a.ok("PATCH /v1/topics/t", `{"settings":{"retention_bytes":"100KiB"}}`).has("removal.messages", "5").has("settings.retention_bytes", "100KiB")
	})
}

func TestACompactionReportsItsOwnResult(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		a := on[0]
		a.topic("prices", 1, `"cleanup":"compact"`)
		publish := func() {
			for range 5 {
				a.ok("POST /v1/topics/prices/messages?key=k", "value")
			}
		}
		publish()
		a.ok("POST /v1/topics/prices/compact", `{"wait":true}`).has("partitions.*.messages_removed", "4")
		a.ok("POST /v1/topics/prices/compact", `{}`).has("partitions.*.messages_removed", "0")

		a.ok("POST /v1/topics/prices/queues", `{"name":"q"}`)
		publish()
		held := a.do("POST /v1/topics/prices/compact", `{"wait":true}`)
		require.Equal(t, http.StatusMultiStatus, held.StatusCode)
		require.Contains(t, held.get("partitions.*.held_back"), "because queue q")

		for _, n := range c.Nodes {
			n.Disk.SetSpace(64<<10, 1<<40)
		}
		testenv.Sleep(5 * time.Second)
		refused := a.do("POST /v1/topics/prices/compact", `{}`)
		require.Equal(t, http.StatusMultiStatus, refused.StatusCode)
		refused.has("partitions.*.code", "NO_SPACE")
		require.Contains(t, refused.get("partitions.*.detail"), "reserve is used up")
	})
}

func TestALimitWithoutEffectIsRefused(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.do("POST /v1/topics", `{"name":"t","settings":{"cleanup":"compact","retention":"1h"}}`).problem(400, "BAD_REQUEST", "has no effect")
		a.ok("POST /v1/topics", `{"name":"t","settings":{"cleanup":"compact"}}`)
		a.do("PATCH /v1/topics/t?preview=true", `{"settings":{"retention":"5s"}}`).problem(400, "BAD_REQUEST", "has no effect")
		a.do("PATCH /v1/topics/t", `{"settings":{"retention":"5s"}}`).problem(400, "BAD_REQUEST", "has no effect")
		a.ok("PATCH /v1/topics/t", `{"settings":{"cleanup":"compact,delete","retention":"1h"}}`).has("settings.retention", "1h")
	})
}

func TestAPreviewCountsTheJobsThatASettingRemoves(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.ok("POST /v1/topics/t/queues", `{"name":"q"}`)
		for range 3 {
			a.ok("POST /v1/topics/t/messages", "job")
		}
		testenv.Sleep(2 * time.Second)
		a.ok("PATCH /v1/topics/t?preview=true", `{"settings":{"ttl":"1s"}}`).has("removal.expired_jobs", "3")
		const warning = "this change removes at most 2 unfinished jobs of q: all but the newest of each key"
		a.ok("PATCH /v1/topics/t/queues/q?preview=true", `{"settings":{"latest":true}}`).has("warning", warning)
		a.ok("PATCH /v1/topics/t/queues/q?preview=true", `{"match":"type=a"}`).
			has("warning", "this change makes dead letters of at most 3 unfinished jobs of q: those that do not match the new filter")
		a.ok("GET /v1/topics/t/queues/q").has("settings.latest", "")
	})
}

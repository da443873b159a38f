package httpapi_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// The console passes the start of a preview to the trim, which must not remove more than the preview showed.
func TestATrimToThePreviewedStartKeepsTheRestOfTheArchive(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1, `"segment_bytes":"64KiB","retention_bytes":"128KiB","archive":"1"`)
		for range 8 {
			a.ok("POST /v1/topics/t/messages", strings.Repeat("x", 60<<10))
		}
		testenv.Sleep(70 * time.Second)
		start := a.ok("POST /v1/topics/t/trim", `{"before":2,"preview":true}`).has("partitions.*.messages_removed", "2").get("partitions.*.start")
		a.ok("POST /v1/topics/t/trim", fmt.Sprintf(`{"before":%s}`, start)).has("partitions.*.messages_removed", "2").has("partitions.*.start", "2")
		a.ok("POST /v1/topics/t/trim", `{"before":"end"}`).has("partitions.*.messages_removed", "6")
	})
}

func TestARefusedTrimHasAReasonForEachPartition(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		on[0].fill("t", 60)
		for _, n := range c.Nodes {
			n.Disk.SetSpace(1<<20, 1<<40)
		}
		testenv.Sleep(5 * time.Second)
		for body, status := range map[string]int{`{"before":1,"preview":true}`: 200, `{"before":1}`: 207} {
			got := on[0].do("POST /v1/topics/t/trim", body)
			require.Equal(t, status, got.StatusCode)
			refused := strings.Count(got.get("partitions.*.code"), "BAD_REQUEST")
			require.Greater(t, refused, 1)
			require.Equal(t, refused, strings.Count(got.get("partitions.*.detail"), "the disk is full"))
		}
	})
}

func TestATrimPreviewsTheJobsThatItRemoves(t *testing.T) {
	runCluster(t, func(t *testing.T, _ *clustertest.Cluster, on []*api) {
		on[0].createQueue("t", "q", "")
		for partition := range 3 {
			on[0].ok(fmt.Sprint("POST /v1/topics/t/messages?partition=", partition), "job")
		}
		on[1].ok("POST /v1/topics/t/trim", `{"before":"end","preview":true}`).
			has("losses.queues.*.name", "q").has("losses.queues.*.count", "3").
			has("warnings.*", "the queue q loses 3 unfinished jobs")
		on[2].ok("POST"+q+"/purge?preview=true").has("purged", "3").has("removal.warnings", "[]")
	})
}

func TestAGroupAlsoLosesMessagesWhereItHasNoCommit(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		for partition := range 6 {
			on[0].ok(fmt.Sprint("POST /v1/topics/t/messages?partition=", partition), "event")
		}
		require.NoError(t, c.Client().CommitGroup(t.Context(), "g", "t", map[uint32]uint64{0: 1}))
		on[1].ok("POST /v1/topics/t/trim", `{"before":"end","preview":true}`).
			has("losses.groups.*.name", "g").has("losses.groups.*.count", "5")
	})
}

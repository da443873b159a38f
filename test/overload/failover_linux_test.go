package overload

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

const (
	failoverJobs    = 2_000_000
	failoverTenants = 1000
)

// TestFailoverOfAFairQueue kills the leader of a large backlog, and reports the longest time without a job between the
// election and the end of the reading of keys.
func TestFailoverOfAFairQueue(t *testing.T) {
	c := startCluster(t, limits{})
	admin := c.open(t)
	q, err := c.open(t).Queue("jobs", "q", client.Fair())
	require.NoError(t, err)
	_, err = q.Ensure(t.Context())
	require.NoError(t, err)
	publishTenants(t, admin)
	c.nodes.AwaitSync(t)

	var jobs jobTimes
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	worked := make(chan error, 1)
	go func() { worked <- q.Work(ctx, 64, jobs.note) }()
	system.Await(t, "the first rounds", func() bool { return len(jobs.since(time.Time{})) >= 3*failoverTenants })

	old := leaderOfJobs(t, admin)
	i := c.nodes.Index(old)
	require.GreaterOrEqual(t, i, 0, "the queue has no leader")
	survivors := *c
	survivors.nodes = slices.Delete(slices.Clone(c.nodes), i, i+1)
	admin = survivors.open(t)
	c.nodes[i].Kill()
	killed := time.Now()

	elected := killed // when the last request that found no new leader was sent, so the gap is never too short
	system.Await(t, "the election", func() bool {
		asked := time.Now()
		if leader := leaderOfJobs(t, admin); leader != "" && leader != old {
			return true
		}
		elected = asked
		return false
	})
	system.Await(t, "the diagnosis to show the reading", func() bool { return readsKeys(t, admin) })
	system.Await(t, "the end of the reading", func() bool { return !readsKeys(t, admin) })
	times := jobs.since(elected)
	read := time.Now()
	stop()
	require.NoError(t, <-worked)

	require.Greater(t, len(times), 2*failoverTenants, "the tenants must get more than one turn while keys are read")
	t.Logf("elected %v after the kill; first job %v later; longest gap after that %v; %d jobs in the %v until all keys were read",
		elected.Sub(killed), times[0].Sub(elected), longestGap(append(times, read)), len(times), read.Sub(elected))
}

func publishTenants(t *testing.T, c *client.Client) {
	p, err := c.NewProducer()
	require.NoError(t, err)
	for i := range failoverJobs {
		job := client.Message{Topic: "jobs", Key: []byte(strconv.Itoa(i % failoverTenants)), Value: []byte("x")}
		if err := p.Async(job, nil); err != nil {
			t.Fatal(err)
		}
	}
	require.NoError(t, p.Close(t.Context()))
}

// leaderOfJobs returns the client address of the topic's leader, or "" if none is known.
func leaderOfJobs(t *testing.T, c *client.Client) string {
	status, err := adminwire.AskStatus(t.Context(), raw.Of(c), "jobs")
	if err != nil || len(status.Partitions) == 0 {
		return ""
	}
	return status.Partitions[0].Leader
}

func readsKeys(t *testing.T, c *client.Client) bool {
	var q activity.Queue
	require.NoError(t, raw.Of(c).Ask(t.Context(), protocol.OpSubscriptionActivity, "jobs", &protocol.SubscriptionName{Name: "q"}, &q))
	return strings.Contains(q.Diagnosis, "has read the keys")
}

// jobTimes records when jobs have run.
type jobTimes struct {
	mu    sync.Mutex
	times []time.Time
}

func (j *jobTimes) note(context.Context, *client.Delivery) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.times = append(j.times, time.Now())
	return nil
}

func (j *jobTimes) since(from time.Time) []time.Time {
	j.mu.Lock()
	defer j.mu.Unlock()
	first, _ := slices.BinarySearchFunc(j.times, from, time.Time.Compare)
	return slices.Clone(j.times[first:])
}

func longestGap(times []time.Time) (gap time.Duration) {
	for i := 1; i < len(times); i++ {
		gap = max(gap, times[i].Sub(times[i-1]))
	}
	return gap
}

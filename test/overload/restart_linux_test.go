package overload

import (
	"net/http"
	"net/url"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/waits"
)

// TestRollingRestartWaits prints the longest waits at 250 messages a second. They should be below 2 s on a quiet
// machine. It takes about a minute.
func TestRollingRestartWaits(t *testing.T) {
	const (
		partitions    = 160
		leadersReturn = 35 * time.Second // after the last start
	)
	c := startCluster(t, limits{})
	admin := c.open(t)
	_, err := admin.EnsureTopic(t.Context(), waits.Topic, client.TopicPartitions(partitions))
	require.NoError(t, err)
	for _, queue := range []string{"worker", "busy-worker", "http-worker"} {
		_, err := admin.CreateSubscription(t.Context(), waits.Topic, protocol.SubscriptionSpec{Name: queue}, false)
		require.NoError(t, err)
	}
	c.nodes.AwaitSync(t)

	load := waits.New(t, partitions)
	load.Work("worker", c.open(t), 16, time.Millisecond)
	load.Work("busy-worker", c.open(t), 2000, 5*time.Second)
	load.Read("reader", c.open(t))
	load.Join("group", c.open(t))
	web := waits.API{Client: &http.Client{Transport: &http.Transport{TLSClientConfig: c.tls, MaxIdleConnsPerHost: 100}}}
	for _, n := range c.nodes {
		address := url.URL{Scheme: "https", User: url.UserPassword(adminUser, adminPassword), Host: n.API}
		web.URLs = append(web.URLs, address.String())
	}
	load.WorkOverHTTP("http-worker", web)
	load.Publish(c.open(t), 4*time.Millisecond)
	time.Sleep(8 * time.Second)

	began := time.Now()
	note := func(what string, node int) { t.Logf("%s node %d %s", time.Now().Format("15:04:05.00"), node, what) }
	for i := range c.nodes {
		note("stops", i)
		c.nodes[i].Stop(t)
		note("starts", i)
		c.nodes[i].Start(t)
		c.nodes.AwaitSync(t)
		note("is in sync", i)
	}
	time.Sleep(leadersReturn)
	load.Finish(waits.All)

	report := func(title string, selected waits.Selection) {
		t.Log(title)
		for _, r := range load.Results(selected) {
			t.Log("  ", r)
			assert.Zero(t, r.Missing, r.Name)
		}
	}
	report("before the restart:", func(_ uint32, sent time.Time) bool { return sent.Before(began) })
	report("during the restart and the return of the leaders:", func(_ uint32, sent time.Time) bool { return !sent.Before(began) })
}

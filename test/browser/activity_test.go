package browser

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// wholePage checks that the page fits a phone, and saves all of it at both widths.
func (b *browser) wholePage(name string) {
	for _, width := range []int{390, 1440} {
		b.call("Emulation.setDeviceMetricsOverride", params{"width": width, "height": 1300 + 900*(1440-width)/1050, "deviceScaleFactor": 1, "mobile": false}, nil)
		b.until(`document.documentElement.scrollWidth <= innerWidth`)
		b.screenshot(fmt.Sprint(name, "-", width))
	}
	b.resize(900)
}

// slowWorker finishes about 20 orders a second, and fails one in twenty.
func slowWorker(t *testing.T, c *client.Client) (stop func()) {
	q, err := c.Queue("orders", "shipping", client.Holder("shipping@worker-1:4711"))
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		assert.NoError(t, q.Work(ctx, 4, func(_ context.Context, d *client.Delivery) error {
			time.Sleep(200 * time.Millisecond)
			if d.Offset%20 == 7 && d.Attempt == 1 {
				return errors.New("the carrier's API timed out")
			}
			return nil
		}))
	})
	return func() { cancel(); wg.Wait() }
}

// shippingHistory returns the points that the queue's charts start with.
func shippingHistory(t *testing.T, url string) []activity.QueuePoint {
	response, err := http.Get(url + "v1/topics/orders/queues/shipping/history")
	require.NoError(t, err)
	defer response.Body.Close()
	require.Equal(t, http.StatusOK, response.StatusCode)

	var history activity.QueueHistory
	require.NoError(t, json.NewDecoder(response.Body).Decode(&history))
	return history.Points
}

// anyLine holds when a chart has a line. A series can start with a single point, if that point lacks a node's share.
const anyLine = `[...document.querySelectorAll('.plot polyline')].some(line => line.points.length > 1)`

// historyIsDrawn holds when a queue's chart shows more times than the page has sampled itself.
const historyIsDrawn = `(() => {
	const lines = [...document.querySelector('.plot')?.querySelectorAll('polyline') ?? []];
	const times = new Set(lines.flatMap(line => [...line.points].map(point => point.x)));
	const samples = performance.getEntriesByType('resource').filter(request => request.name.endsWith('/activity'));
	// The summary above the tabs makes every other request, and adds no point.
	return samples.length > 0 && times.size > Math.ceil(samples.length / 2);
})()`

func TestActivityOfAClusterIsExplained(t *testing.T) {
	c, url := startCluster(t)
	ensureTopic(t, c, "orders", client.TopicPartitions(6))
	defer trickle(t, c)()
	defer slowWorker(t, c)()
	response, err := http.Post(url+"v1/topics/orders/queues/shipping/receive?consumer=labels.py&visibility=1h&wait=20s&create=true", "", nil)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())

	b := startBrowser(t, url)
	b.open("/")
	b.see(".tiles", "Nodes up3 of 3")
	b.see("li", "Falling behindorders / shippingJobs arrive")
	b.click("li a", "orders / shipping")
	b.see(".diagnosis", "times as fast as they finish")
	b.click(".tabs a", "Activity")
	b.until(`/Published.s[1-9].*Acked.s[1-9].*Oldest ready job\d.*Time in handler\d/.test(find('.tiles', 'Published')?.textContent)`)
	b.click(".diagnosis a", "Check the workers")
	b.see("tr", "shipping@worker-1:4711connectednow")
	b.until(`/ago1orders.\d@\d+ for \d/.test(find('tr', 'labels.py')?.textContent)`)
	b.see("tr", "labels.pysilent")

	// Points are taken at fixed times of the clock, so the queue's age does not say whether it has one.
	system.Await(t, "the first point of the queue's history", func() bool { return len(shippingHistory(t, url)) > 0 })
	b.navigate("about:blank")
	b.navigate(url + "#/topics/orders/queues/shipping/activity")
	b.see(".diagnosis", "")
	b.until(historyIsDrawn)
	b.until(anyLine)
	b.wholePage("backlog")
	b.open("/")
	b.until(anyLine)
	b.wholePage("cluster-overview")
	b.open("/cluster")
	b.until(`[...document.querySelectorAll('tr')].filter(r => /up.* free of .*iB.*MiB/.test(r.textContent)).length === 3`)
	b.wholePage("nodes")
}

func TestListsOfManyTopicsRefreshOnRequest(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	for i := range 101 {
		ensureTopic(t, server.Client, fmt.Sprint("topic-", i))
	}
	b := startBrowser(t, server.url())
	b.open("/topics")
	b.see("h2", "101 topics")
	ensureTopic(t, server.Client, "another")
	b.click("main button", "Refresh")
	b.see("h2", "102 topics")
	for _, page := range []string{"/queues", "/groups", "/dead-letters"} {
		b.open(page)
		b.see("main button", "Refresh")
	}
}

// With so many topics, no timer reloads the partitions.
func TestPagesShowThatANodeFailed(t *testing.T) {
	nodes := system.StartCluster(t, system.ClusterOptions{API: true})
	c := connect(t, nodes[0].Client)
	b := startBrowser(t, consoleURL(nodes[0].API))
	b.open("/cluster")
	b.see(".tiles", "Nodes up3 of 3")
	ensureTopic(t, c, "orders", client.TopicPartitions(3), client.TopicReplicas(1))
	_, err := c.CreateSubscription(t.Context(), "orders", protocol.SubscriptionSpec{Name: "shipping"}, false)
	require.NoError(t, err)
	for n := range 3 {
		response, err := http.Post(fmt.Sprint(consoleURL(nodes[0].API), "v1/topics/orders/messages?key=k&partition=", n), "text/plain", strings.NewReader("paid"))
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
	}
	for i := range 100 {
		ensureTopic(t, c, fmt.Sprint("topic-", i), client.TopicReplicas(1))
	}
	b.call("Emulation.setDeviceMetricsOverride", params{"width": 1280, "height": 900, "deviceScaleFactor": 1, "mobile": false}, nil)
	b.open("/cluster")
	b.see("main", "All partitions are in sync")
	b.see("main button", "Refresh")
	b.until(`[...document.querySelectorAll('.scroll')].every(e => e.scrollWidth <= e.clientWidth)`)

	nodes[2].Kill()
	b.until(`/^orders\dnone/.test(find('tr', 'orders')?.textContent)`)
	b.screenshot("node-down")
	b.open("/groups")
	b.see(".note", "Groups or their topics may be missing")
	b.screenshot("groups-incomplete")
	for i, page := range [][2]string{
		{"/queues", "shipping of\u00a0ordersUnavailable"},
		{"/topics", "orders3≥"},
		{"/topics/orders", "Newest 2 messages"},
		{"/topics/orders/delayed", "The available partitions have none."},
		{"/topics/orders/queues/shipping", "Ready≥"},
		{"/trace?topic=orders&key=k", "Published"},
	} {
		b.open(page[0])
		b.see("main", page[1])
		b.see(".note", "Unavailable, and left out below: partition")
		b.screenshot(fmt.Sprint("partial-", i))
	}
	b.open("/search?text=k")
	b.see("h2", "2 messages with this key")
	b.see(".note", "was not searched")
}

func TestNodeThatCannotCheckALoginOffersItsOwn(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	b := startBrowser(t, server.url())
	b.open("/")
	b.until(`(window.fetch = async () => Response.json({ status: 503, code: 'NO_QUORUM', detail: 'this node cannot check the login' }, { status: 503 }), true)`)
	b.open("/topics")
	b.screenshot("login-unchecked")
	b.click("main button", "Log in on this node")
	b.see("h1", "Log in")
}

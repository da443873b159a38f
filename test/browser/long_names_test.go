package browser

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
)

// longName has 100 characters, and no place at which a browser would break a line, such as a hyphen.
func longName(end string) string {
	return strings.Repeat("billing_", 13)[:100-len(end)] + end
}

var (
	longTopic = longName("topic")
	longQueue = longName("queue")
	longGroup = longName("group")
	longError = "no plan for " + longName("account") + " in eu_central_1"
)

// fillLongNames gives one topic a flow, a schema, a group with a failing record and an open transaction.
func fillLongNames(t *testing.T, c *client.Client) {
	ensureTopic(t, c, longTopic, client.TopicPartitions(1))
	publish(t, c, client.Message{Topic: longTopic, Key: []byte(uuid(0)), Value: []byte("1")})
	work(t, c, longTopic, longQueue, 1, func(d *client.Delivery) error {
		return d.Then(t.Context(), client.Message{Value: []byte("2")})
	})
	_, _, err := c.SetSchema(t.Context(), longTopic, []byte(`{"type":"integer"}`), client.SchemaWarn)
	require.NoError(t, err)

	g, err := c.JoinGroup(longGroup, []string{longTopic})
	require.NoError(t, err)
	fail := func(context.Context, []*client.Record) error { return errors.New(longError) }
	var wg sync.WaitGroup
	wg.Go(func() { _ = g.Work(t.Context(), fail) }) // it ends with the test
	t.Cleanup(wg.Wait)

	p, err := c.NewTransactionalProducer(t.Context(), longName("writer"), client.TransactionTimeout(time.Hour))
	require.NoError(t, err)
	tx, err := p.Begin(t.Context())
	require.NoError(t, err)
	_, err = tx.Send(t.Context(), client.Message{Topic: longTopic, Value: []byte("3")})
	require.NoError(t, err)
}

func TestNamesOf100CharactersFit(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	fillLongNames(t, server.Client)
	b := startBrowser(t, server.url())
	b.open("/groups/" + longGroup)
	b.see("h2", "1 failing record")

	topic := "/topics/" + longTopic
	queue := topic + "/queues/" + longQueue
	for _, page := range []struct{ name, path, button, wanted string }{
		{name: "group", path: "/groups/" + longGroup, wanted: longError},
		{name: "seek", path: "/groups/" + longGroup, button: "Seek"},
		{name: "flows", path: queue + "/flows", wanted: "/0@1"},
		{name: "flow", path: queue + "/job?address=0@0"},
		{name: "cancel", path: queue + "/job?address=0@0", button: "Cancel flow"},
		{name: "trace", path: "/trace?partition=0&offset=0&topic=" + longTopic},
		{name: "transactions", path: topic + "/transactions", wanted: longName("writer")},
		{name: "schema", path: topic + "/schema"},
	} {
		b.open(page.path)
		if page.button != "" {
			b.click("main button", page.button)
			b.see("dialog h2", "")
		}
		b.assertFits("long-"+page.name, page.wanted)
	}

	const left = `find(%s, %s).getBoundingClientRect().left`
	assert.Equal(t, string(b.until(left, "h2", "Version 1")), string(b.until(left, ".facts dt", "Mode")))

	b.open("/groups")
	b.until(`find('td a', %s).dispatchEvent(new MouseEvent('mouseover', { bubbles: true }))`, longGroup)
	b.see(fmt.Sprintf("td[title=%q]", longGroup), "")
}

func TestListsOfLongNamesAndKeysFit(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	ensureTopic(t, server.Client, longTopic, client.TopicPartitions(1))
	for i := range 3 {
		publish(t, server.Client, client.Message{Topic: longTopic, Key: []byte(longName(fmt.Sprint("/key", i))), Value: []byte("1")})
	}
	work(t, server.Client, longTopic, longQueue, 1, succeed)
	_, err := server.PurgeSubscription(t.Context(), longTopic, longQueue)
	require.NoError(t, err)
	publish(t, server.Client, client.Message{Topic: longTopic, Key: []byte(longName("/key3")), Value: []byte("1")})
	b := startBrowser(t, server.url())
	b.until(`(observer.disconnect(), fetch(%s, { method: 'PUT', body: %s }).then(r => r.ok || Promise.reject(r.status)))`,
		"v1/topics/"+longTopic+"/cron/"+longName("report"), `{"cron":"0 9 * * MON-FRI","zone":"America/Argentina/Buenos_Aires"}`)

	for _, page := range []struct{ name, path, wanted string }{
		{"queues", "/queues", longQueue + "|" + longTopic + "|2 purged"},
		{"schedules", "/schedules", longName("report") + "|" + longTopic + "|Run now"},
		{"messages", "/topics/" + longTopic, "/key0|/key3"},
		{"jobs", "/topics/" + longTopic + "/queues/" + longQueue, "/key3"},
		{"keys", "/topics/" + longTopic + "/keys", "/key0|/key3"},
	} {
		b.open(page.path)
		b.assertFits("long-"+page.name, page.wanted)
	}
}

package browser

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

func event(i int, kind string) client.Message {
	return client.Message{Topic: "events", Key: fmt.Appendf(nil, "order-%d", i), Value: fmt.Appendf(nil, `{"order":%d}`, i),
		Headers: []client.Header{{Name: "traceparent", Value: []byte("00-4bf92f3577b34da6-00f067aa0ba902b7-01")}, {Name: "type", Value: []byte(kind)}}}
}

// TestQueuePage has a queue with a filter. Of 24 events it has filtered 8, acked 3 and rejected 3, and 10 wait.
func TestQueuePage(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	b := startBrowser(t, server.url()) // first, because a diagnosis names dead jobs for only a minute
	ensureTopic(t, server.Client, "events", client.TopicPartitions(1))
	_, err := server.CreateSubscription(t.Context(), "events", protocol.SubscriptionSpec{Name: "shipping", Match: "type=order.*"}, false)
	require.NoError(t, err)
	var events []client.Message
	for i := range 24 {
		events = append(events, event(i, []string{"order.paid", "order.sent, late", "user.created"}[i%3]))
	}
	publish(t, server.Client, events...)
	work(t, server.Client, "events", "shipping", 6, func(d *client.Delivery) error {
		if d.Offset%3 == 1 {
			return client.Dead(fmt.Errorf("the carrier answered 503 for %s", d.Key))
		}
		return d.AckWithResult(t.Context(), fmt.Sprintf("<b>parcel %d</b>", d.Offset))
	})
	for _, step := range []struct {
		name string
		run  func(*testing.T, *browser, *broker)
	}{{"first screen", firstScreen}, {"remedies", remedies}, {"finished jobs", finishedJobs}, {"headers", headerSearch}, {"send again", sendAgain},
		{"older messages", olderMessages}, {"a queue named by dots", dottedQueue}} {
		t.Run(step.name, func(sub *testing.T) { b.t = sub; step.run(sub, b, server) })
	}
}

const shipping = "/topics/events/queues/shipping"

func firstScreen(_ *testing.T, b *browser, _ *broker) {
	// This is what the browser's own bars leave of a screen of 1366x768.
	b.call("Emulation.setDeviceMetricsOverride", params{"width": 1366, "height": 650, "deviceScaleFactor": 1, "mobile": false}, nil)
	b.open(shipping)
	b.see(".diagnosis", "No worker")
	b.see(".tiles", "Ready10Leased0Retrying0Acked3Dead3Filtered8Workers0")
	b.see(".queue-filter", "type=order.*")
	b.until(`document.querySelector('tbody tr:nth-child(3)')?.getBoundingClientRect().bottom <= innerHeight`)
	b.seeNo("main", "Last minute")
	b.screenshots("first-screen")
	b.open("/queues")
	b.see("tr", "No worker01000"+"3"+"30"+"8") // workers, ready, leased and retrying; acked; dead and expired; filtered
}

func remedies(_ *testing.T, b *browser, _ *broker) {
	b.open(shipping)
	b.click(".diagnosis a", "Dead letters")
	b.seeNo(".diagnosis", "millrace dlq")
	b.see("tr", "3rejectedthe carrier answered 503 for order-<id>shipping")
	b.click(".diagnosis a", "Check the workers")
	b.see("h2", "0 workers")
	b.click("main button", "Pause")
	b.click(".diagnosis button", "Resume the queue")
	b.see(".diagnosis", "No worker")
}

func finishedJobs(_ *testing.T, b *browser, _ *broker) {
	b.open(shipping + "/finished")
	b.see("tr", "<b>parcel 3</b>")
	b.see("tr", "rejected: the carrier answered 503 for order-4")
	b.seeNo("tr", "user.created")
	b.screenshots("finished")
	b.click(".tiles div:nth-child(6) a", "8")
	b.see("tr", "user.created")
	b.seeNo("tr", "parcel")
}

func headerSearch(_ *testing.T, b *browser, _ *broker) {
	for _, page := range []string{"/topics/events", shipping, shipping + "/finished"} {
		b.open(page)
		b.see("td", "type=order.paid")
		b.click(".chip a", "type=order.sent, late")
		b.until(`find('[name=match]', '')?.value === %s && find('td', 'order.sent') && !find('td', 'order.paid')`, `type=order.sent\,\ late`)
	}
	b.enter("match", "type")
	b.click("main button", "Show")
	b.see("[role=alert]", "HEADER=VALUE")

	b.open(shipping + "/dead-letters?match=type=order.paid")
	b.see("main", "No dead letter matches.")
}

func sendAgain(t *testing.T, b *browser, server *broker) {
	headers := []client.Header{{Name: "a", Value: []byte{0xfe}}, {Name: "a", Value: []byte(" twice ")}, {Name: "empty", Value: []byte{}}}
	originals := []client.Message{
		{ID: "text", Key: []byte("k"), Value: []byte("\ufeffa\r\nb\x00 9007199254740993\r"), Headers: headers, Lane: client.High},
		{ID: "binary", Key: []byte{0xff, 0}, Value: []byte{0xc3, 0x28}},
		{Key: []byte("tombstone")},
		{Key: []byte{}, Value: []byte{}},
	}
	ensureTopic(t, server.Client, "copies", client.TopicPartitions(1))
	for _, m := range originals {
		m.Topic = "copies"
		publish(t, server.Client, m)
	}
	openDialog := func(offset int) {
		b.open(fmt.Sprint("/topics/copies?from=", offset))
		b.click(".toggle", "")
		b.click(".detail button", "Send again")
	}
	for i := range originals {
		openDialog(i)
		b.click("dialog button", "Send")
		b.see("#notices", fmt.Sprint("Published as copies/0@", len(originals)+i))
	}
	openDialog(0)
	b.enter("id", "remove")
	b.enter("value", "edited")
	b.click("dialog button", "Send")
	b.see("#notices", "Published as copies/0@8")

	var stored []client.Message
	for r, err := range server.Read(t.Context(), "copies", client.Until(protocol.End)) {
		require.NoError(t, err)
		r = r.Clone()
		stored = append(stored, client.Message{Key: r.Key, Value: r.Value, Headers: r.HeaderList(), Lane: r.Lane})
	}
	require.Equal(t, stored[:4], stored[4:8])
	require.Equal(t, client.Message{Key: []byte("k"), Value: []byte("edited"), Headers: headers, Lane: client.High}, stored[8])

	flowHeaders := []client.Header{{Name: "x-flow-parent", Value: []byte("copies/0@0")}, {Name: "x-parts", Value: []byte("2")}}
	publish(t, server.Client, client.Message{Topic: "copies", Value: []byte("callback"), Headers: flowHeaders})
	openDialog(9)
	b.click("dialog button", "Send")
	b.see("#notices", "Published as copies/0@10")
	for r, err := range server.Read(t.Context(), "copies", client.Until(protocol.End)) {
		require.NoError(t, err)
		require.Equal(t, r.Offset == 9, slices.ContainsFunc(r.HeaderList(), func(h client.Header) bool { return h.Name == "x-parts" }))
	}

	b.call("Browser.grantPermissions", params{"permissions": []string{"clipboardReadWrite", "clipboardSanitizedWrite"}}, nil)
	b.open("/trace?topic=copies&offset=1")
	b.click("main button", "Copy as JSON")
	b.see("#notices", "Copied")
	var copied string
	require.NoError(t, json.Unmarshal(b.until(`navigator.clipboard.readText()`), &copied))
	require.JSONEq(t, `{"key_base64":"/wA=","value_base64":"wyg=","headers":[{"name":"x-message-id","value":"binary"}]}`, copied)
}

func olderMessages(t *testing.T, b *browser, server *broker) {
	ensureTopic(t, server.Client, "history", client.TopicPartitions(4))
	for i := range 130 {
		publish(t, server.Client, client.Message{Topic: "history", Key: []byte("k"), Value: fmt.Appendf(nil, "entry %03d", i)})
	}
	b.open("/topics/history")
	b.see("main", "Newest 100 messages")
	b.see("td", "entry 030")
	b.until(`typeof document.querySelector('form.filters').contains === 'function'`)
	b.click("main a", "Older")
	b.see("td", "entry 029")
	b.seeNo("td", "entry 030")
	b.see("td", "entry 000")
	b.seeNo("main a", "Older")
	b.click("main a", "Newest")
	b.see("td", "entry 129")
}

func dottedQueue(t *testing.T, b *browser, server *broker) {
	q, err := server.Queue("dots", "..")
	require.NoError(t, err)
	_, err = q.Ensure(t.Context())
	require.NoError(t, err)
	publish(t, server.Client, client.Message{Topic: "dots", Value: []byte("behind the dots")})
	b.open("/topics/dots/queues/..")
	b.see("td", "behind the dots")
}

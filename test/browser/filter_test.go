package browser

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

func TestQueueFilter(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	_, err := server.CreateSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "q"}, false)
	require.NoError(t, err)
	b := startBrowser(t, server.url())
	b.open("/topics/t/queues/q/settings")
	b.see("main", "takes every message")
	b.click("main button", "Edit filter")
	b.enter("match", "type=a*b")
	b.click("dialog button", "Save")
	b.see("dialog .note.bad", "*")
	b.enter("match", "type=<b>paid</b>,sent.*")
	b.click("dialog button", "Save")
	b.see("dialog .note.bad", "another system's pattern")
	b.enter("match", `type=<b\>paid</b\>,sent.*`)
	b.click("dialog button", "Save")
	b.see("main", "takes only type=<b>paid</b>,sent.*")

	publish(t, server.Client, client.Message{Topic: "t", Value: []byte("unwanted")})
	b.see("main", "Acked0Dead0Filtered1")
	b.screenshot("filter")
	b.open("/trace?topic=t&offset=0")
	b.see(".timeline li", "Filtered in q")
	b.see("main", "did not match the queue's filter")
	b.open("/queues")
	b.see("main td", "filter")

	b.open("/topics/t/queues/q/settings")
	b.click("main button", "Edit filter")
	b.enter("match", "")
	b.click("dialog button", "Save")
	b.see("main", "takes every message")
}

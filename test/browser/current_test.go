package browser

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

func TestPagesAreCurrentOrSayThatTheyAreNot(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	c := server.Client
	publish(t, c, client.Message{Topic: "orders", Key: []byte(" k"), Value: []byte("first")})
	b := startBrowser(t, server.url())

	b.open("/topics/orders")
	b.click(".toggle", "")
	publish(t, c, client.Message{Topic: "orders", Value: []byte("second")})
	b.see("main", "not redrawn while a row is open")
	b.click("main button", "Refresh")
	b.see("td", "second")
	b.seeNo("main", "As of")

	b.until(`(window.realFetch = fetch, window.fetch = () => Promise.reject(new TypeError()), true)`)
	b.see("main .actions", "The broker does not answer.")
	b.until(`(window.fetch = realFetch, true)`)
	b.seeNo("main", "As of")

	b.until(`(e => (e.elements.text.value = ' k', e.requestSubmit(), true))(document.getElementById('search'))`)
	b.see("h2", "1 message with this key")
	b.see("main", "As of")

	b.open("/schedules")
	_, err := c.PutCron(t.Context(), client.Cron{Topic: "orders", Name: "new", Expression: "@yearly"})
	require.NoError(t, err)
	b.see("td", "@yearly")
	b.until(`(document.querySelector('time').dateTime = new Date(Date.now() - 3 * 3600e3).toISOString(), true)`)
	b.see("time", "3 h ago")

	_, err = c.CreateSubscription(t.Context(), "orders", protocol.SubscriptionSpec{Name: "mailer"}, false)
	require.NoError(t, err)
	publish(t, c, client.Message{Topic: "orders", Value: []byte("third")})
	_, err = c.PurgeSubscription(t.Context(), "orders", "mailer")
	require.NoError(t, err)
	b.open("/queues")
	b.see("td", "purged")
	b.click("main a", "mailer")
	b.see(".tiles", "Purged")
	b.seeNo(".tiles", "Expired")
	b.click(".tabs a", "Finished")
	b.see("td .badge", "purged")
}

package browser

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// failPreviews answers each preview as a proxy does whose broker is down, and counts other changes in window.changes.
func (b *browser) failPreviews() {
	b.until(`(send => (window.changes = 0, window.fetch = (url, options) => {
		if (options.body?.includes('"preview":true')) return Promise.resolve(new Response('', { status: 502 }));
		if (options.method !== 'GET') window.changes++;
		return send(url, options);
	}, true))(window.fetch)`)
}

func TestAFailedPreviewChangesNothing(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	publish(t, server.Client, client.Message{Topic: "t"})
	work(t, server.Client, "t", "q", 1, func(*client.Delivery) error { return nil })
	b := startBrowser(t, server.url())
	b.failPreviews()
	requireFailure := func() {
		b.see("dialog [role=alert]", "502")
		b.click("dialog button", "Cancel")
		require.JSONEq(t, "[0]", string(b.until(`[window.changes]`)))
	}

	b.open("/topics/t/settings")
	b.until(`(row => row && (observer.disconnect(), row.querySelector('button').click(), true))(
		find('tr', 'retention_bytes'))`)
	b.enter("value", "100KiB")
	b.click("dialog button", "Save")
	requireFailure()
	for _, c := range []struct{ page, action, field string }{
		{"/topics/t", "Trim", "before"},
		{"/topics/t/queues/q", "Rewind", "to"},
	} {
		b.open(c.page)
		b.click("main button", c.action)
		b.enter(c.field, "0")
		b.click("dialog button", "Preview")
		requireFailure()
	}
	b.click("main button", "Purge all")
	b.see("#notices", "502")
	require.JSONEq(t, "[0]", string(b.until(`[window.changes]`)))
}

func TestATrimWithinABatchRemovesWhatItPreviews(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	p, err := server.NewProducer(client.Linger(time.Minute))
	require.NoError(t, err)
	for range 10 {
		require.NoError(t, p.Async(client.Message{Topic: "t"}, nil))
	}
	require.NoError(t, p.Close(t.Context()))
	queue := protocol.SubscriptionSpec{Name: "q", From: protocol.Start}
	_, err = server.CreateSubscription(t.Context(), "t", queue, false)
	require.NoError(t, err)
	b := startBrowser(t, server.url())
	b.open("/topics/t")
	b.click("main button", "Trim")
	b.enter("before", "3")
	b.click("dialog button", "Preview")
	b.see("dialog p", "This removes 3 messages")
	b.see("dialog p", "The queue q loses 3 unfinished jobs.")
	b.screenshots("trim-dialog")
	b.click("dialog button", "Trim")
	b.see("#notices", "Removed 3 messages")
}

func TestATrimLeavesOutAPartitionThatPreviewsNothing(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	publish(t, server.Client, client.Message{Topic: "t"})
	b := startBrowser(t, server.url())
	b.open("/topics/t")
	b.click("main button", "Trim")
	b.enter("before", "0")
	b.click("dialog button", "Preview")
	b.see("dialog p", "This removes 0 messages")
	b.failPreviews()
	b.click("dialog button", "Trim")
	b.see("#notices", "Removed 0 messages")
	require.JSONEq(t, "[0]", string(b.until(`[window.changes]`)))
}

func TestAUserWithoutAlterRedrives(t *testing.T) {
	dir := t.TempDir()
	addUser(t, dir, "root", "admin")
	addUser(t, dir, "operator", "read-only")
	server := startBroker(t, dir, []string{"--auth", "on"}, client.User("root", "correct horse"))
	for _, on := range []access.Resource{access.ResourceTopic, access.ResourceGroup} {
		rule := access.Rule{Name: "operator", Resource: on, Pattern: "t", Match: access.MatchPrefix,
			Rights: access.RightsOf(protocol.RightRead, protocol.RightWrite, protocol.RightDescribe)}
		if on == access.ResourceGroup {
			rule.Pattern, rule.Rights = client.DeadLetterSubscription, access.RightsOf(protocol.RightRead)
		}
		require.NoError(t, server.PutRule(t.Context(), rule))
	}
	publish(t, server.Client, client.Message{Topic: "t"})
	fail := func(*client.Delivery) error { return errors.New("bad") }
	work(t, server.Client, "t", "q", 1, fail, client.MaxAttempts(1))
	b := startBrowser(t, server.url())
	b.logIn("operator", "correct horse")
	b.see("#account", "Logged in as operator")
	b.open("/dead-letters/t.dlq")
	b.click("main button", "Redrive all")
	b.see("dialog p", "1 dead letter of t.dlq will return")
	b.click("dialog button", "Redrive")
	b.see("#notices", "Redrove 1 dead letter.")
}

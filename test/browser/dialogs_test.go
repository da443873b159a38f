package browser

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// holdRequests delays the page's requests whose URL contains text, until releaseRequests or failRequests.
func (b *browser) holdRequests(text string) {
	b.until(`(window.held = [], window.realFetch ??= fetch, window.fetch = (url, options) => url.includes(%s)
		? new Promise(answer => document.body.dataset.held = held.push({ answer, send: () => realFetch(url, options) }))
		: realFetch(url, options))`+" && true", text)
}

// awaitHeld waits for a held request that follows another one.
func (b *browser) awaitHeld() { b.until(`held.length > 0`) }

// releaseRequests sends the held requests, and returns their number.
func (b *browser) releaseRequests() string {
	return string(b.until(`(window.fetch = realFetch, [held.splice(0).map(r => r.answer(r.send())).length])`))
}

// failRequests answers the held requests as a proxy does whose broker is gone.
func (b *browser) failRequests() {
	b.until(`(window.fetch = realFetch, held.splice(0).map(r => r.answer(new Response('', { status: 502 }))))`)
}

func storedIn(t *testing.T, c *client.Client, topic string) (stored []client.Message) {
	for r, err := range c.Read(t.Context(), topic, client.Until(protocol.End)) {
		require.NoError(t, err)
		r = r.Clone()
		stored = append(stored, client.Message{Value: r.Value, Headers: r.HeaderList()})
	}
	return stored
}

func TestDialogs(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	fillBilling(t, server.Client)
	b := startBrowser(t, server.url())
	for _, step := range []struct {
		name string
		run  func(*testing.T, *browser, *client.Client)
	}{
		{"slow request", slowRequest}, {"failing request", failingRequest}, {"second click", secondClick},
		{"typed headers", typedHeaders}, {"line ends", lineEnds}, {"a letter's own message", lettersOwnMessage},
		{"ticket", findByTicket}, {"missing queue", missingQueue}, {"slow preview", slowPreview},
	} {
		t.Run(step.name, func(sub *testing.T) { b.t = sub; step.run(sub, b, server.Client) })
	}
}

func openPublish(t *testing.T, b *browser, c *client.Client, topic string) {
	ensureTopic(t, c, topic, client.TopicPartitions(1))
	b.open("/topics/" + topic)
	b.click("main button", "Publish")
	b.enter("value", "typed")
}

func slowRequest(t *testing.T, b *browser, c *client.Client) {
	openPublish(t, b, c, "slow")
	b.holdRequests("slow/messages?priority")
	b.click("dialog button", "Publish")
	b.awaitHeld()
	b.see("button:disabled", "Cancel")
	b.press("Escape", "", 27)
	b.press("Escape", "", 27) // the browser does not let a page refuse this one
	b.see("dialog[open] [role=status]", "Waiting for the broker")
	b.open("/queues")
	b.see("dialog[open] [role=status]", "Waiting for the broker")
	b.until(`(document.querySelector('dialog form').requestSubmit(), true)`)
	require.Equal(t, "[1]", b.releaseRequests())
	b.see("#notices", "Published as slow/0@0.")
}

func slowPreview(_ *testing.T, b *browser, _ *client.Client) {
	for _, step := range []struct{ page, button, field, value, request string }{
		{"/topics/" + billingTopic + "/schema", "Set schema", "schema", "{}", "/schema/check"},
		{"/groups/" + billingGroup, "Seek", "to", "start", "/seek"},
		{billingPage, "Rewind", "to", "start", "/rewind"},
	} {
		b.open(step.page)
		b.click("main button", step.button)
		b.see("dialog h2", "")
		b.enter(step.field, step.value)
		b.holdRequests(step.request)
		b.click("dialog [type=submit]", "")
		b.see("dialog [role=status]", "Waiting for the broker")
		b.click("dialog button", "Cancel")
		b.until(`!document.querySelector('dialog')`)
		b.failRequests()
	}
}

func failingRequest(t *testing.T, b *browser, c *client.Client) {
	openPublish(t, b, c, "failing")
	b.holdRequests("failing/messages?priority")
	b.click("dialog button", "Publish")
	b.awaitHeld()
	b.press("Escape", "", 27)
	b.failRequests()
	b.see("dialog [role=alert]", "may or may not have been made")
	b.click("dialog button", "Publish")
	b.see("#notices", "Published as failing/0@0.")
	require.Equal(t, "typed", string(storedIn(t, c, "failing")[0].Value))
}

func secondClick(t *testing.T, b *browser, _ *client.Client) {
	b.open(billingPage)
	b.holdRequests("/binding")
	b.until(`(e => (observer.disconnect(), e.click(), e.click(), true))(find('button', 'Purge all'))`)
	require.Equal(t, "[1]", b.releaseRequests())
	b.enter("name", billingQueue)
	b.holdRequests("/purge")
	b.until(`(find('button', 'Purge all').dispatchEvent(new MouseEvent('click', { detail: 2, cancelable: true })), true)`)
	require.Equal(t, "[0]", b.releaseRequests(), "the end of a double click confirms nothing")
	b.click("dialog button", "Cancel")
}

func typedHeaders(t *testing.T, b *browser, c *client.Client) {
	openPublish(t, b, c, "typed")
	b.enter("headers", "type: order.paid\ntype=order.paid\n\nurl=https://example.com\n")
	b.click("dialog button", "Publish")
	b.see("#notices", "Published as typed/0@0.")
	paid := client.Header{Name: "type", Value: []byte("order.paid")}
	url := client.Header{Name: "url", Value: []byte("https://example.com")}
	require.Equal(t, []client.Header{paid, paid, url}, storedIn(t, c, "typed")[0].Headers)
}

func lineEnds(t *testing.T, b *browser, c *client.Client) {
	ensureTopic(t, c, "lines", client.TopicPartitions(1))
	publish(t, c, client.Message{Topic: "lines", Value: []byte("a\r\nb\nc\rd😀\r\n")})
	b.open("/trace?topic=lines&offset=0")
	b.click("button", "Send again")
	typeAt := func(position, text string) {
		b.until(`(e => e && (e.focus(), e.setSelectionRange(%s, %[1]s), true))(find('textarea', ''))`, position)
		b.call("Input.insertText", params{"text": text}, nil)
	}
	typeAt("9", "!")
	typeAt("0", "new\n")
	b.click("dialog button", "Send")
	b.see("#notices", "Published as lines/0@1.")
	require.Equal(t, "new\r\na\r\nb\nc\rd😀!\r\n", string(storedIn(t, c, "lines")[1].Value))
}

func lettersOwnMessage(t *testing.T, b *browser, c *client.Client) {
	const letters = billingTopic + protocol.DeadLetterSuffix
	b.open("/topics/" + letters)
	b.click(".toggle", "")
	b.see(".detail button", "Copy value")
	b.seeNo(".detail button", "Send again")
	b.click(".detail button", "Redrive")
	b.see("dialog p", "1 dead letter")
	b.click("dialog button", "Redrive")
	b.see("#notices", "Redrove 1 dead letter.")
	require.Len(t, storedIn(t, c, letters), 6)
}

func findByTicket(t *testing.T, b *browser, _ *client.Client) {
	b.open(billingPage + "/delayed")
	shown := strings.Trim(string(b.until(`find('td a', '#')?.textContent`)), `"`)
	for _, ticket := range []string{shown, strings.TrimPrefix(shown, billingTopic+"/") + " "} {
		b.open(billingPage + "/job")
		b.enter("address", ticket)
		b.click("main button", "Find")
		b.see("dd", "delayed")
	}
	b.open(billingPage + "/job?address=other/0@1")
	b.see("[role=alert]", "is not in topic")
}

func missingQueue(t *testing.T, b *browser, _ *client.Client) {
	for _, page := range []string{"/topics/" + billingTopic + "/queues/missing", "/topics/missing"} {
		b.open(page)
		shown := b.until(`[[...document.querySelectorAll('main [role=alert]')].filter(e => e.checkVisibility()).length]`)
		require.Equal(t, "[1]", string(shown), page)
	}
}

func TestADialogKeepsItsTextWhenTheLoginEnds(t *testing.T) {
	dir := t.TempDir()
	addUser(t, dir, "root", "admin")
	server := startBroker(t, dir, []string{"--auth", "on"}, client.User("root", "correct horse"))
	b := startBrowser(t, server.url())
	b.logIn("root", "correct horse")
	b.see("#account", "Logged in as root")
	openPublish(t, b, server.Client, "orders")
	b.call("Network.clearBrowserCookies", nil, nil)
	b.until(`(document.querySelector('dialog form').requestSubmit(), true)`)
	b.see("dialog p", "Your login has ended")
	b.enter("user", "root")
	b.enter("password", "correct horse")
	b.click("dialog button", "Log in")
	b.click("dialog button", "Publish")
	b.see("#notices", "Published as orders/0@0.")
	b.see("td", "typed")
}

package browser

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestConsole(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	fillShop(t, server.Client)
	b := startBrowser(t, server.url())
	for _, step := range []struct {
		name string
		run  func(*testing.T, *browser, *broker)
	}{
		{"overview", overview}, {"failed job", failedJob}, {"messages", messages}, {"topic administration", topicAdministration},
		{"queue", queue}, {"group", group}, {"markup", markup}, {"keyboard", keyboard}, {"restart", restart},
	} {
		if !t.Run(step.name, func(sub *testing.T) { b.t = sub; step.run(sub, b, server) }) {
			return
		}
	}
}

// trickle publishes orders in waves until it is stopped.
func trickle(t *testing.T, c *client.Client) (stop func()) {
	p, err := c.NewProducer()
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		tick := time.NewTicker(100 * time.Millisecond)
		defer tick.Stop()
		for i := 0; ctx.Err() == nil; i++ {
			for n := range 20 + i/8*7%11 {
				_ = p.Async(order(i+n), nil) // Close reports failures
			}
			<-tick.C
		}
	})
	return func() {
		cancel()
		wg.Wait()
		require.NoError(t, p.Close(t.Context()))
	}
}

func overview(t *testing.T, b *browser, server *broker) {
	defer trickle(t, server.Client)()
	b.open("/")
	b.see("li", "Dead lettersemails.dlq5 messages failed")
	b.see("li", "No workeremails / mailerNo worker for")
	b.see("li", "40 jobs wait")
	b.see("li", "No memberbillingThe group has no member")
	b.see(".tiles .bad", "Need attention")
	b.seeNo(".tiles", "Healthy")
	b.until(`/Published [1-9]/.test(find('.legend', 'Published').textContent) && /p99 \d/.test(find('.legend', 'p99').textContent)`)
	if os.Getenv("TEST_SCREENSHOTS") != "" {
		b.until(`document.querySelector('.plot polyline').points.length > 5`)
	}
	b.screenshot("overview")
	b.open("/cluster")
	b.see("main", "This broker is standalone")
}

// failedJob is the path of an engineer on call: from the overview to the cause, and back into the queue.
func failedJob(t *testing.T, b *browser, server *broker) {
	b.open("/dead-letters")
	b.see("tr", "emails.dlq5")
	b.open("/")
	b.click("main a", "emails.dlq")
	b.see("tr", "3max-attemptssmtp 550: mailbox unavailable")
	b.see("tr", "2max-attemptstemplate receipt")
	b.click(".toggle", "")
	b.see(".detail", "mailer@worker-1")
	b.screenshot("dead-letters")

	b.click("main a", "emails/0@1")
	b.see(".timeline li", "Failed in mailer, attempt 1")
	b.see(".timeline li", "Dead-lettered")
	b.see("pre", `"to": "user-2@example.com"`)
	b.screenshot("trace")
	b.click("main button", "Redrive")
	b.see("dialog p", "1 dead letter of emails will return")
	b.click("dialog button", "Redrive")
	b.see("#notices", "Redrove 1 dead letter.")

	b.open("/topics/emails/dead-letters")
	b.click("main a", "template receipt")
	b.see("h2", "Messages with the selected error")
	b.seeNo("tr", "user-7")
	b.click("main button", "Drop all")
	b.see("dialog p", "4 dead letters of emails will be discarded")
	b.click("dialog button", "Cancel")
	b.click("tr:has(.badge) button", "Drop")
	b.see("dialog p", "2 dead letters")
	b.click("dialog button", "Drop")
	b.see("h2", "2 dead letters")
	b.click("main button", "Redrive all")
	b.click("dialog button", "Redrive")
	b.see("main", "There are no dead letters.")

	info, err := server.DescribeSubscription(t.Context(), "emails", "mailer")
	require.NoError(t, err)
	require.EqualValues(t, 40+3, info.Counts.Ready)
}

func messages(t *testing.T, b *browser, server *broker) {
	b.open("/topics")
	b.see("tr", "orders6")
	b.screenshot("topics")
	b.click("main a", "orders")
	b.see("h2", "Newest 100 messages")
	b.enter("key", "customer-1000")
	b.click("main button", "Search")
	b.see("tbody tr:first-child", `customer-1000content-type=application/json {"id":9007199254740993,`)
	b.click(".toggle", "")
	b.see("pre", `"id": 9007199254740993,`) // not rounded to a float
	b.screenshot("messages")
	b.click(".detail button", "Hex")
	b.see("pre", "000000  7b 22 69 64")
	b.click(".detail button", "Text")
	b.see("pre", `{"id":9007199254740993,"status"`)

	b.open("/topics/orders?partition=1&from=7")
	b.until(`find('tbody tr', '').cells[3].textContent === '7'`)
	b.click("main a", "Next page")
	b.until(`find('tbody tr', '')?.cells[3].textContent === '107'`)
	b.open("/topics/orders?from=-1h&contains=9007199254741000")
	b.see("h2", "message")
	b.open("/topics/orders?from=whenever")
	b.see("[role=alert]", "whenever")
	b.open("/trace?topic=emails&key=user-4")
	b.see(".timeline li", "Acked in mailer")

	b.open("/topics/audit")
	b.see("main", "There are no messages.")
	b.click("main a", "Live tail")
	b.see(".badge", "Live")
	b.click("main button", "Publish")
	b.enter("key", "from-console")
	b.enter("value", "grüße")
	b.enter("headers", "a:1\nb:x:y")
	b.enter("delay", "soon")
	b.click("dialog button", "Publish")
	b.see("dialog [role=alert]", "soon")
	b.enter("delay", "")
	b.click("dialog button", "Publish")
	b.see("tr", "from-consolea=1b=x:y grüße")
	stored := 0
	for r, err := range server.Read(t.Context(), "audit", client.Until(protocol.End)) {
		require.NoError(t, err)
		require.Equal(t, []client.Header{{Name: "a", Value: []byte("1")}, {Name: "b", Value: []byte("x:y")}}, r.HeaderList())
		stored++
	}
	require.Equal(t, 1, stored)
}

func topicAdministration(t *testing.T, b *browser, server *broker) {
	b.open("/topics")
	b.click("main button", "Create topic")
	b.enter("name", "scratch")
	b.click("dialog button", "Create")
	b.see("h1", "scratch")
	b.click(".tabs a", "Settings")
	b.until(`(row => row && (observer.disconnect(), row.querySelector('button').click(), true))(find('tr', 'segment_bytes'))`)
	b.enter("value", "64KiB")
	b.screenshot("settings")
	b.click("dialog button", "Save")
	b.see("#notices", "segment_bytes is now 64")
	for range 4 {
		publish(t, server.Client, client.Message{Topic: "scratch", Value: make([]byte, 70<<10)})
	}

	b.click(".tabs a", "Partitions")
	b.click("main button", "Trim")
	b.enter("before", "-2")
	b.click("dialog button", "Preview")
	b.see("dialog p", "This removes 2 messages")
	publish(t, server.Client, client.Message{Topic: "scratch", Value: make([]byte, 70<<10)}) // moves the position -2
	b.click("dialog button", "Trim")
	b.see("#notices", "Removed 2 messages")
	b.see("tr", "0ok253")

	b.click("main button", "Delete")
	b.enter("name", "other")
	b.click("dialog button", "Delete")
	b.see("dialog [role=alert]", "does not match")
	b.enter("name", "scratch")
	b.click("dialog button", "Delete")
	b.see("h1", "Topics")
	_, err := server.DescribeTopic(t.Context(), "scratch")
	require.ErrorIs(t, err, protocol.UnknownTopic)
	b.open("/topics/scratch")
	b.see("[role=alert]", "scratch")
}

func queue(t *testing.T, b *browser, server *broker) {
	b.open("/queues")
	b.see("tr", "mailer of\u00a0emailsNo worker043")
	b.screenshot("queues")
	b.click("main a", "mailer")
	b.see(".tiles", "Ready43")
	b.see("tr", "user-20")
	b.screenshot("queue")
	b.click("main button", "Pause")
	b.see(".badge", "paused")
	b.screenshot("queue-paused")
	b.click("main button", "Resume")
	b.see("main button", "Pause")
	b.click(".tabs a", "Partitions")
	b.see("th", "Oldest unsettled")

	b.click(".tabs a", "Delayed")
	b.see("h2", "6 waiting")
	b.screenshot("delayed")
	b.click("td button", "Deliver now")
	b.see("dialog p", "user-100")
	b.click("dialog button", "Deliver now")
	b.see(".tiles", "Ready44")
	b.see("h2", "5 waiting")
	b.click("td button", "Cancel")
	b.click("dialog button", "Cancel the job")
	b.see("#notices", "The message was cancelled in")
	b.click("td a", "")
	b.see(".timeline li", "Scheduled")

	b.open("/topics/emails/queues/mailer/settings")
	b.until(`(row => row && (observer.disconnect(), row.querySelector('button').click(), true))(find('tr', 'max_attempts2'))`)
	b.enter("value", "9")
	b.click("dialog button", "Save")
	b.see("tr", "max_attempts9")
	b.click("main button", "Delete")
	b.see("dialog p", "with 44 unsettled messages")
	b.screenshots("delete-queue-dialog")
	b.click("dialog button", "Delete")
	b.see("main", "There are no queues.")
	_, err := server.DescribeSubscription(t.Context(), "emails", "mailer")
	require.ErrorIs(t, err, protocol.UnknownSubscription)
}

func group(t *testing.T, b *browser, server *broker) {
	b.open("/topics/orders/groups")
	b.see("tr", "billing")
	b.open("/groups")
	b.click("main a", "billing")
	b.see("h2", "Lag in time")
	b.screenshot("group")
	lag := b.until(`find('.tiles div', 'Lag').querySelector('dd').textContent`)
	b.click("main button", "Seek")
	b.enter("to", "end")
	b.click("dialog button", "Preview")
	b.see("dialog p", "read 0 messages of orders again, and skip at most "+strings.Trim(string(lag), `"`)+".")
	b.screenshot("seek")
	publish(t, server.Client, order(0)) // not in the preview, so not skipped
	b.click("dialog button", "Seek")
	b.see(".tiles", "Lag, at most1Lag in time")
}

func markup(t *testing.T, b *browser, server *broker) {
	const text = `<img src=x onerror=alert(1)>"'<b id=injected>`
	const name = "<b>#?%2F&"
	message := client.Message{Topic: "markup", Key: []byte(text), Value: []byte(`{"` + strings.ReplaceAll(text, `"`, "") + `":"` + "\u202e" + `"}`),
		Headers: []client.Header{{Name: text, Value: []byte(text)}}}
	delayed := message
	delayed.Delay = time.Hour
	publish(t, server.Client, message, client.Message{Topic: "markup", Key: []byte{0xff, 0}, Value: []byte{0xfe, 1}}, client.Message{Topic: "markup", Key: []byte("gone")}, delayed)
	publish(t, server.Client, client.Message{Topic: "markup", Value: []byte("v"), Headers: []client.Header{{Name: "long", Value: []byte(strings.Repeat("é", 8200))}}})
	work(t, server.Client, "markup", name, 1, func(*client.Delivery) error { return client.Dead(errors.New(text)) }, client.Holder(text))

	b.open("/topics/markup")
	b.see("td", text[:40])
	b.see("td", "binary fe 01")
	b.see("td", "tombstone")
	b.see(".chip", "long=é")
	b.seeNo(".chip a", "long=é") // too long for a filter
	b.open("/trace?topic=markup&offset=0")
	b.see(".timeline .mono", text)
	b.see(".facts dt", text)
	b.see("pre", `"\u202e"`)
	b.open("/topics/markup/delayed")
	b.click("td button", "Cancel")
	b.see("dialog p", text)
	b.open("/topics/markup/queues")
	b.click("main a", name)
	b.see("h1", name)
	b.click(".tabs a", "Dead letters")
	b.see(".chip", text)
	b.seeNo(".chip a", text) // no filter can name a header that ends with ">"
	b.click("main a", text)
	b.see("h2", "selected error")
	b.see("tr:has(.toggle)", text)
	b.until(`!document.querySelector('main img, #injected')`)
}

func keyboard(_ *testing.T, b *browser, _ *broker) {
	b.open("/")
	b.press("/", "/", 191)
	b.call("Input.insertText", params{"text": "inventory"}, nil)
	b.press("Enter", "\r", 13)
	b.see("h2", "1 topic")
	for range 4 { // text, depth, search, the topic
		b.press("Tab", "", 9)
	}
	b.press("Enter", "\r", 13)
	b.see("h1", "inventory.changes")
	b.press("Tab", "", 9)
	b.press("Tab", "", 9)
	b.press("Enter", "\r", 13)
	b.see("dialog h2", "Publish to inventory.changes")
	b.press("Escape", "", 27)
	b.until(`!document.querySelector('dialog') && document.activeElement.textContent === 'Publish'`)

	b.press("/", "/", 191)
	b.call("Input.insertText", params{"text": "orders/2@5"}, nil)
	b.press("Enter", "\r", 13)
	b.see("h2", "orders/2@5")
}

func restart(t *testing.T, b *browser, server *broker) {
	b.open("/topics/payments?live=1")
	b.see(".badge", "Live")
	publish(t, server.Client, client.Message{Topic: "payments", Value: []byte("before")})
	b.see("td", "before")
	server.process.Kill()
	b.see("#offline", "does not answer")
	server.t = t
	server.start()
	publish(t, server.Client, client.Message{Topic: "payments", Value: []byte("after")})
	b.see("td", "after")
	b.see(".tiles", "Messages, at most2")
	b.seeNo("#offline", "")
	b.until(`document.querySelectorAll('tbody tr').length === 2`)

	require.NoError(t, server.DeleteTopic(t.Context(), "payments"))
	ensureTopic(t, server.Client, "payments")
	b.see("#notices", "lost its position")
	b.see(".badge", "Live")
	publish(t, server.Client, client.Message{Topic: "payments", Value: []byte("anew")})
	b.see("td", "anew")
}

// addUser adds a user with the password "correct horse" to a data directory.
func addUser(t *testing.T, dir, user, role string) {
	password := filepath.Join(t.TempDir(), "password")
	require.NoError(t, os.WriteFile(password, []byte("correct horse"), 0o600))
	p := system.Start(t, exec.Command(system.Binary(t), "user", "add", user, "--role", role, "--new-password", password, "--data-dir", dir))
	require.Zero(t, p.Wait(t), "%s", &p.Stderr)
}

func (b *browser) logIn(user, password string) {
	b.t.Helper()
	b.see("h1", "Log in")
	b.enter("user", user)
	b.enter("password", password)
	b.click("main button", "Log in")
}

func TestLoginHoldsOnASecondNodeUntilTheLogout(t *testing.T) {
	dir := t.TempDir()
	first := filepath.Join(dir, "node1") // the cluster gets its users
	require.NoError(t, os.Mkdir(first, 0o700))
	addUser(t, first, "admin", "admin")
	nodes := startDev(t, "--auth", "on", "--data-dir", dir)
	ensureTopic(t, connect(t, nodes[0].Client, client.User("admin", "correct horse")), "orders") // there is a quorum
	b := startBrowser(t, nodes[0].url())
	b.logIn("admin", "correct horse")
	b.see("#account", "Logged in as admin")
	b.navigate(nodes[1].url() + "#/topics")
	b.see("td", "orders")
	var jar struct{ Cookies []params }
	b.call("Network.getAllCookies", nil, &jar)
	require.Len(t, jar.Cookies, 1)

	b.navigate(nodes[0].url())
	b.click("#account button", "Log out")
	b.see("h1", "Log in")
	b.call("Network.setCookies", params{"cookies": jar.Cookies}, nil) // the node must refuse it, not only the browser forget it
	b.navigate(nodes[1].url() + "#/topics")
	b.see("h1", "Log in")
	require.Contains(t, string(b.until(`fetch('v1/me').then(r => r.text())`)), "the login has ended")
}

func TestNoLoginIsOfferedInClearText(t *testing.T) {
	dir := t.TempDir()
	addUser(t, dir, "root", "admin")
	flags := []string{"--auth", "on", "--listen.api_hosts", "mq.test"}
	server := startBroker(t, dir, flags, client.User("root", "correct horse"))

	b := startBrowser(t, named(server.ports.API))
	b.awaitPage()
	require.JSONEq(t, `[0]`, string(b.until(`[document.querySelectorAll('main input').length]`)))
	b.see("h1", "Logging in needs HTTPS")
	b.see("main p", "kubectl port-forward")
	b.screenshot("login-refused")
}

func TestLoginAndReadOnlyUser(t *testing.T) {
	dir := t.TempDir()
	addUser(t, dir, "root", "admin")
	addUser(t, dir, "viewer", "read-only")
	server := startBroker(t, dir, []string{"--auth", "on"}, client.User("root", "correct horse"))
	fillShop(t, server.Client)

	b := startBrowser(t, server.url())
	b.open("/topics/emails/dead-letters")
	b.logIn("viewer", "wrong")
	b.see("[role=alert]", "")
	b.screenshot("login")
	b.logIn("viewer", "correct horse")
	b.see("#account", "Logged in as viewer")
	b.see("h2", "5 dead letters")
	for _, page := range []string{"/topics", "/topics/emails/settings", "/topics/emails/delayed", "/topics/emails/queues/mailer/settings"} {
		b.open(page)
		b.see("tbody tr", "")
		enabled := b.until(`[...document.querySelectorAll('main button[type=button]:enabled:not(.toggle)')].map(e => e.textContent)`)
		require.JSONEq(t, "[]", string(enabled), page)
	}

	b.click("#account button", "Log out")
	b.logIn("root", "correct horse")
	b.see("main button:enabled", "Change")
	server.process.Kill()
	server.start()
	b.see("h1", "Log in")
}

func TestClusterPage(t *testing.T) {
	c, url := startCluster(t)
	ensureTopic(t, c, "orders", client.TopicPartitions(6))
	publish(t, c, order(1))
	b := startBrowser(t, url)
	b.open("/cluster?topic=orders")
	b.see(".tiles", "Nodes up3 of 3Partitions6Without a leader0Under-replicated0")
	b.screenshot("cluster")
	b.click("td button", "Transfer")
	target := b.until(`find('select[name=to]', '')?.selectedOptions[0].text.split(' ')[0]`)
	b.click("dialog button", "Transfer")
	b.see("#notices", "Leadership was transferred")
	b.see("tr", fmt.Sprint("orders0", strings.Trim(string(target), `"`)))
	b.open("/topics/orders")
	b.see("td", "customer-1001")
}

package browser

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
)

// onPhone runs f at the size of a phone, and requires that the page, its tables and its tabs then fit its width.
func (b *browser) onPhone(f func()) {
	b.t.Helper()
	b.call("Emulation.setDeviceMetricsOverride", params{"width": 390, "height": 844, "deviceScaleFactor": 1, "mobile": false}, nil)
	f()
	b.until(`[document.documentElement, ...document.querySelectorAll('.scroll, .tabs')].every(e => e.scrollWidth <= e.clientWidth)`)
	b.resize(900)
}

func (b *browser) screenshots(name string) {
	b.t.Helper()
	b.screenshot(name)
	b.onPhone(func() { b.screenshot(name + "-phone") })
}

// check selects the row that contains text.
func (b *browser) check(text string) {
	b.t.Helper()
	b.until(`(row => row && (observer.disconnect(), row.querySelector('.check input').click(), true))(find('tr:has(.check)', %s))`, text)
}

// TestActions runs on a cluster, at another node than the client's.
func TestActions(t *testing.T) {
	c, url := startCluster(t)
	ensureTopic(t, c, "payments", client.TopicPartitions(3))
	var messages []client.Message
	for i := range 12 {
		messages = append(messages, client.Message{Topic: "payments", Partition: client.Partition(uint32(i % 3)), Key: fmt.Appendf(nil, "order-%d", 7100+i),
			Value: fmt.Appendf(nil, `{"order":%d,"amount":%d.90,"currency":"EUR"}`, 7100+i, 19+7*i)})
	}
	publish(t, c, messages...)
	work(t, c, "payments", "ledger", 12, func(*client.Delivery) error { return nil })
	work(t, c, "payments", "charge", 12, func(d *client.Delivery) error {
		switch d.Offset {
		case 0:
			return client.Dead(fmt.Errorf("charge ch_3Nx%dQ for %s: card declined", 31*d.Partition, d.Key))
		case 1:
			return client.Dead(fmt.Errorf("gateway returned status %d", 502+d.Partition%2))
		}
		return client.RetryIn(time.Hour, errors.New("dial tcp 10.0.3.7:443: i/o timeout"))
	})
	b := startBrowser(t, url)
	for _, step := range []struct {
		name string
		run  func(*testing.T, *browser, *client.Client)
	}{{"jobs", jobs}, {"dead letters", deadLetters}, {"delayed and search", delayedAndSearch}, {"schedules", schedules}, {"phone", phone}} {
		if !t.Run(step.name, func(sub *testing.T) { b.t = sub; step.run(sub, b, c) }) {
			return
		}
	}
}

func jobs(t *testing.T, b *browser, c *client.Client) {
	b.open("/topics/payments/queues/charge")
	b.see("tr", "i/o timeout")
	b.see("button:disabled", "Retry now")
	b.check("order-7106")
	b.check("order-7107")
	b.see(".selection", "2 selected")
	b.until(`(find('.selection', '').scrollIntoView({block: 'center'}), true)`)
	b.screenshots("jobs")
	b.click("main button", "Retry now")
	b.see("#notices", "2 messages made ready.")
	b.see("tr", "payments/0@2ready")

	b.check("order-7106")
	b.check("order-7107")
	b.check("order-7108")
	b.click(".selection button", "Move to dead letters")
	work(t, c, "payments", "charge", 2, func(*client.Delivery) error { return nil }) // while the dialog is open
	b.click("dialog button", "Move to dead letters")
	b.see("#notices", "1 message moved to the dead letters. 2 left alone: already finished.")
	b.seeNo("tr", "order-7106")

	b.check("order-7109")
	b.click(".selection button", "Purge")
	b.click("dialog button", "Purge")
	b.see("#notices", "1 message purged.")
	b.seeNo("tr", "order-7109")
	b.click("main button", "Purge all")
	b.enter("name", "charge")
	b.screenshots("purge-dialog")
	b.click("dialog button", "Purge all")
	b.see("#notices", "2 messages purged.")

	b.click(".tabs a", "Finished")
	b.see("tr", "order-7109")
	b.click(".tabs a", "Jobs")
	b.click("main button", "Rewind")
	b.enter("to", "-2")
	b.click("dialog button", "Preview")
	b.see("dialog form", "This replays at most")
	b.enter("name", "charge")
	b.click("dialog button", "Rewind")
	b.see("#notices", "Replaying at most")
	b.click("main button", "Withdraw rewind")
	b.see("dialog form", "will not run again")
	b.click("dialog button", "Withdraw")
	b.see("#notices", "The rewind is withdrawn.")
	info, err := c.DescribeSubscription(t.Context(), "payments", "charge")
	require.NoError(t, err)
	require.Zero(t, info.Counts.Ready)
}

func deadLetters(t *testing.T, b *browser, c *client.Client) {
	b.open("/topics/payments/dead-letters")
	b.see("tr", "3rejectedcharge ch_<id> for order-<id>: card declined")
	b.see("tr", "2rejectedgateway returned status 502")
	b.see("tr", "1rejectedmoved by an operator: dial tcp 10.0.3.7:443")
	b.screenshots("dead-letter-groups")
	b.enter("substring", "ORDER-7101")
	b.click("main button", "Search")
	b.see("h2", "1 matching dead letter")

	b.open("/topics/payments/queues/charge/dead-letters")
	b.check("order-7100")
	b.check("order-7101")
	b.click("main button", "Redrive selected")
	b.see("dialog .note.warn", "each to the queue or group that failed it")
	b.screenshots("redrive")
	b.click("dialog button", "Redrive")
	b.see("#notices", "Redrove 2 dead letters.")
	for name, ready := range map[string]uint64{"charge": 2, "ledger": 0} {
		info, err := c.DescribeSubscription(t.Context(), "payments", name)
		require.NoError(t, err)
		require.Equal(t, ready, info.Counts.Ready, name)
	}

	b.open("/trace?topic=payments&partition=1&offset=0")
	b.see(".timeline li", "Redriven as payments/1@4")
	b.seeNo("main button", "Redrive")
	b.screenshots("trace-redriven")
	b.click(".timeline a", "payments/1@4")
	b.see(".timeline li", "only for queue charge")
}

func delayedAndSearch(t *testing.T, b *browser, c *client.Client) {
	ensureTopic(t, c, "emails", client.TopicPartitions(2))
	for i, hours := range []time.Duration{72, 2, 24} {
		publish(t, c, client.Message{Topic: "emails", Partition: client.Partition(uint32(i % 2)), Key: fmt.Appendf(nil, "order-%d", 7100+i), Delay: hours * time.Hour,
			Value: fmt.Appendf(nil, `{"template":"reminder-%dh"}`, hours)})
	}
	b.open("/topics/emails/delayed")
	for i, text := range []string{"reminder-2h", "reminder-24h", "reminder-72h"} {
		b.see(fmt.Sprintf("tbody tr:nth-child(%d)", i+1), text)
	}
	b.screenshots("delayed-values")
	b.open("/trace?topic=emails&key=order-7102")
	b.see("h2", "Delayed message emails/0#")

	b.press("/", "/", 191)
	b.call("Input.insertText", params{"text": "order-7101"}, nil)
	b.press("Enter", "\r", 13)
	b.see("h2", "4 messages with this key")
	b.see("tr", "payments/1@0acked in ledger dead in charge")
	b.see("tr", "payments.dlq/")
	b.see("main", "Searched the newest 100,000 messages")
	b.screenshots("search")
	b.click("main a", "emails/1#")
	b.see(".timeline li", "Scheduled")
}

func schedules(t *testing.T, b *browser, c *client.Client) {
	nightly := client.Cron{Topic: "payments", Name: "settlement", Expression: "30 2 * * *", Zone: "Europe/Berlin", Key: []byte{0xff}, Value: []byte("a\r\nb"),
		Headers: []client.Header{{Name: "kind", Value: []byte{0xfe}}}}
	for _, s := range []client.Cron{nightly, {Topic: "emails", Name: "digest", Every: time.Second}} {
		_, err := c.PutCron(t.Context(), s)
		require.NoError(t, err)
	}
	b.click("aside a", "Schedules")
	b.see("tr", "settlement of\u00a0payments30 2 * * * Europe/Berlinactivein ")
	b.until(`/ago|now/.test(find('tr', 'digest').cells[5].textContent)`)
	b.click("td button", "Pause")
	b.see("tr:has(.badge.warn)", "digest")
	b.screenshots("schedules")

	b.click("tr:last-child button", "Edit")
	b.enter("cron", "61 2 * * *")
	b.click("dialog button", "Save")
	b.see("dialog [role=alert]", "61")
	b.screenshots("schedule-edit")
	b.enter("cron", "0 4 * * MON")
	b.click("dialog button", "Save")
	b.see("tr", "0 4 * * MON")
	info, err := c.DescribeCron(t.Context(), "payments", "settlement", 1)
	require.NoError(t, err)
	require.Equal(t, []any{nightly.Zone, nightly.Key, nightly.Value, nightly.Headers}, []any{info.Zone, info.Key, info.Value, info.Headers})

	b.click("tr:last-child button", "Run now")
	b.click("dialog button", "Run")
	b.see("body", "Published payments/")

	b.click("td button", "Edit")
	b.enter("value", "weekly")
	b.click("dialog button", "Save")
	b.see("#notices", "digest is paused.")
	b.click("td button", "Resume")
	b.see("#notices", "digest runs next")

	for i := range 250 {
		_, err := c.PutCron(t.Context(), client.Cron{Topic: "emails", Name: fmt.Sprintf("user-%03d", i), Expression: "@yearly"})
		require.NoError(t, err)
	}
	b.enter("substring", "user")
	b.click("form.filters button", "Search")
	b.see("tr", "user-199")
	b.seeNo("tr", "user-200")
	b.click("a", "Next page")
	b.see("tr", "user-249")
	b.seeNo("tr", "user-199")
}

func phone(_ *testing.T, b *browser, _ *client.Client) {
	b.onPhone(func() {
		b.until(`document.querySelector('aside').offsetHeight < innerHeight / 10`)
		b.seeNo("aside a", "Topics")
		b.click("aside button", "Menu")
		b.screenshot("menu-phone")
		b.click("aside a", "Topics")
		b.see("h1", "Topics")
		b.seeNo("aside a", "Topics")
	})
}

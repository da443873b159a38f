package browser

import (
	"errors"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/client"
)

func TestJobStatus(t *testing.T) {
	c, url := startCluster(t)
	publish(t, c, client.Message{Topic: "emails", ID: "order-7", Value: []byte("hi")})
	snoozed := false
	work(t, c, "emails", "mailer", 2, func(d *client.Delivery) error {
		if snoozed {
			return d.AckWithResult(t.Context(), "<b>sent</b>")
		}
		snoozed = true
		return client.Snooze(0, errors.New("429"))
	})
	b := startBrowser(t, url)
	b.open("/topics/emails/queues/mailer/job")
	b.enter("id", "order-7")
	b.click("button", "Find")
	b.see("dd", "<b>sent</b>")
	b.click("a", "Show the trace")
	b.see(".timeline", "Snoozed")
	b.see("dd", "acked")
	b.screenshot("job-trace")
	b.open("/topics/emails/queues/mailer/job?address=emails/0@5")
	b.see(".note", "has no offset 5")
}

func TestCancelJob(t *testing.T) {
	c, url := startCluster(t)
	publish(t, c, client.Message{Topic: "emails", ID: "order-7", Value: []byte("hi")})
	work(t, c, "emails", "mailer", 1, func(*client.Delivery) error { return client.Snooze(time.Hour, errors.New("429")) })
	b := startBrowser(t, url)
	b.open("/topics/emails/queues/mailer/job?id=order-7")
	b.click("button", "Cancel job")
	b.click("dialog button", "Cancel job")
	b.see("dd", "cancelled")
	b.click("a", "Show the trace")
	b.see(".timeline", "Cancelled")
	b.screenshot("job-cancelled")
}

package browser

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

func TestLastMinuteAndUnreadTopics(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	c := server.Client
	b := startBrowser(t, server.url()) // first, because what follows is shown for only a minute
	ensureTopic(t, c, "reports", client.TopicPartitions(1))
	_, err := c.CreateSubscription(t.Context(), "reports", protocol.SubscriptionSpec{Name: "render"}, false)
	require.NoError(t, err)
	var jobs []client.Message
	for i := range 40 {
		jobs = append(jobs, client.Message{Topic: "reports", ID: fmt.Sprint("report-", i), Value: []byte("job")})
	}
	publish(t, c, jobs...)
	work(t, c, "reports", "render", 40, func(d *client.Delivery) error {
		switch {
		case d.Offset < 12:
			return d.AckWithoutResult(t.Context(), "<b>2,000 bytes</b> exceed the limit")
		case d.Offset < 15:
			return client.Snooze(time.Hour, errors.New("429"))
		}
		return nil
	})
	publish(t, c, client.Message{Topic: "reports", ID: "report-1", Value: []byte("job")},
		client.Message{Topic: "reports", Value: []byte("job"), DeliverAt: time.Now().Add(72 * time.Hour)},
		client.Message{Topic: "invoices", Value: []byte("job")})

	b.open("/topics/reports/queues/render")
	b.see(".diagnosis", "12 results were dropped")
	b.click(".tabs a", "Activity")
	b.see("[data-name=entered] li.accent", "stored40")
	b.see("[data-name=backlog] li.warn", "snoozedunusual3")
	b.see("[data-name=not_entered] li.accent", "duplicate1")
	b.see("[data-name=upcoming] li.accent", "delayed publishes1")
	b.see("[data-name=deliveries] li.warn", "acked, result droppedunusual12")
	b.seeNo("[data-name=left]", "dead")
	b.see(".account footer", "0 before + 40 entered − 37 left = 3 now")
	b.wholePage("last-minute")

	b.open("/topics/reports/queues/render/job?id=report-0")
	b.see("dd", "<b>2,000 bytes</b> exceed the limit")

	b.open("/")
	b.see("li", "Not readinvoicesIt has received 1 message, but has no queue, group or reader.")
	b.wholePage("unread")
}

package browser

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

func TestTopicNamesTheTransactionThatHoldsAPartition(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	c := server.Client
	ensureTopic(t, c, "orders", client.TopicPartitions(2))
	publish(t, c, client.Message{Topic: "orders", Partition: client.Partition(1), Value: []byte("plain")})
	p, err := c.NewTransactionalProducer(t.Context(), "<b>billing</b>", client.TransactionTimeout(time.Hour))
	require.NoError(t, err)
	tx, err := p.Begin(t.Context())
	require.NoError(t, err)
	_, err = tx.Send(t.Context(), client.Message{Topic: "orders", Partition: client.Partition(1), Value: []byte("open")})
	require.NoError(t, err)

	b := startBrowser(t, server.url())
	_, err = c.CreateSubscription(t.Context(), "orders", protocol.SubscriptionSpec{Name: "mailer"}, false)
	require.NoError(t, err)
	b.open("/queues")
	b.see("main tr", "1 behind a transaction")
	b.click("main a", "mailer")
	b.see("main", "Behind a transaction")

	b.open("/search?text=k")
	b.see(".note", "An open transaction in orders/1")
	b.open("/trace?topic=orders&key=k")
	b.see(".note", "An open transaction at orders/1@")
	b.open("/topics/orders")
	b.see(".note", "hides the messages in and behind it in partition 1")
	b.click("main a", "Transactions")
	b.see("main tr", "1<b>billing</b>open")
	b.see("main tr", " ago10")
	b.screenshot("transactions")

	require.NoError(t, tx.Commit(t.Context()))
	b.see("main", "No reader waits for a transaction.")
}

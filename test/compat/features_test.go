package compat

import (
	"context"
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// addFeatures adds what two rounds of testdata/featureclient store.
func addFeatures(l Listing) {
	maps.Copy(l, Parse(`group pipeline: payments/1 at 2, lag 0
queue auditors: {Accepted:4 Ready:2 Leased:0 Retrying:0 Acked:0 Dead:0 Expired:0}
queue clerks: {Accepted:2 Ready:0 Leased:0 Retrying:0 Acked:2 Dead:0 Expired:0}
queue senders: {Accepted:4 Ready:0 Leased:0 Retrying:0 Acked:2 Dead:2 Expired:0}
queue slow: {Accepted:2 Ready:2 Leased:0 Retrying:0 Acked:0 Dead:0 Expired:0}
schedule reports/weekly-1: 0 9 * * MON in Europe/Berlin, value weekly-1, paused true
schedule reports/weekly-2: 0 9 * * MON in Europe/Berlin, value weekly-2, paused false`))
	l.add("group pipeline: payments/0 at %d, lag 0", client.NoOffset) // it is empty, so nothing is committed
	for topic, partitions := range map[string][][]string{
		"bounded":  {{"waiting-1", "waiting-2"}},
		"inbox":    {{"atomic-1", "atomic-2"}},
		"ledger":   {{"atomic-1", "atomic-2"}, {"acked-1", "acked-2"}, {"committed-1", "committed-2"}},
		"logs":     {{"1-(5000 zeros)", "2-(5000 zeros)"}},
		"mail":     {{"letter-1", "letter-1", "letter-2", "letter-2"}},
		"mail.dlq": {{"letter-1", "letter-2"}},
		"payments": {{}, {"paid-1", "paid-2"}},
		"reports":  {{}},
	} {
		l.add("%s: %d partitions, compacted false, 0 archived", topic, len(partitions))
		for p, values := range partitions {
			l.add("%s/%d: ok, ends at %d", topic, p, len(values))
			for offset, value := range values {
				l.add("%s/%d@%d =%s []", topic, p, offset, value)
			}
		}
	}
}

// requireFeaturesUsable checks the state of featureclient that only shows in what the broker does next.
func requireFeaturesUsable(t *testing.T, c *client.Client) {
	ctx := t.Context()
	p, err := c.NewProducer(client.DeliveryTimeout(2 * time.Second))
	require.NoError(t, err)
	for round := 1; round <= 2; round++ {
		ack, err := p.Send(ctx, client.Message{Topic: "payments", Partition: client.Partition(1), ID: fmt.Sprint("payment-", round), Value: fmt.Append(nil, "paid-", round)})
		require.NoError(t, err)
		require.True(t, ack.Duplicate, "the ID of round %d is remembered", round)
		require.EqualValues(t, round-1, ack.Offset)
	}
	require.NoError(t, p.SendAtomic(ctx, client.Message{Topic: "inbox", Value: []byte("new")}, client.Message{Topic: "ledger"}))
	require.Equal(t, []string{"new#1"}, workOn(t, c, "inbox", "clerks", 1))
	_, err = p.Send(ctx, client.Message{Topic: "bounded", Value: []byte("third")})
	require.ErrorIs(t, err, protocol.Throttled)
	require.NoError(t, p.Close(ctx))

	require.Empty(t, workOn(t, c, "bounded", "slow", 1), "the queue is paused")
	require.NoError(t, c.ResumeSubscription(ctx, "bounded", "slow"))
	require.Equal(t, []string{"waiting-1#1", "waiting-2#1"}, workOn(t, c, "bounded", "slow", 2))

	logs, err := c.DescribeTopic(ctx, "logs")
	require.NoError(t, err)
	compress, _ := logs.Settings.Get(protocol.SettingCompress)
	require.EqualValues(t, 1, compress)
}

// requireScheduleFires moves to the next occurrence of the two schedules. Only the one that is not paused publishes.
func requireScheduleFires(t *testing.T, b *brokertest.Broker, c *client.Client) {
	info, err := c.DescribeCron(t.Context(), "reports", "weekly-2", 1)
	require.NoError(t, err)
	b.Advance(info.Next[0].Sub(b.Now()))
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	var fired []string
	for r, err := range c.Read(ctx, "reports", client.From(protocol.Start)) {
		if err == nil {
			fired = append(fired, string(r.Value))
		}
	}
	require.Equal(t, []string{"weekly-2"}, fired)
}

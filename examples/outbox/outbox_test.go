package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestEachOrderIsChargedOnceDespiteCrashes(t *testing.T) {
	s := startServers(t)
	s.run("setup")
	s.run("order", "ann", "1250")

	// The relay dies between publish and mark.
	s.crash("relay")
	require.Equal(t, 1, s.count(`SELECT count(*) FROM outbox WHERE sent_at IS NULL`))

	// The worker dies between commit and ack.
	s.crash("work")
	require.Equal(t, 1250, s.count(`SELECT cents FROM balances WHERE customer = 'ann'`))
	require.EqualValues(t, 1, s.queue().Counts.Accepted)
	require.Zero(t, s.queue().Counts.Acked)

	// Orders keep arriving while both are down.
	const orders = 20
	for i := 1; i < orders; i++ {
		require.NoError(t, placeOrder(t.Context(), s.db, order{Customer: fmt.Sprint("customer-", i%10), Cents: int64(i)}))
	}

	// An oversized row must not hold the others back.
	_, err := s.db.Exec(t.Context(), `INSERT INTO outbox (topic, key, value, created_at) VALUES ($1, '', $2, 'epoch')`, topic, make([]byte, 2<<20))
	require.NoError(t, err)

	// A new relay publishes the first row again, and the broker recognizes its ID.
	output := s.runUntil("relay", func() bool { return s.count(`SELECT count(*) FROM outbox WHERE sent_at IS NULL`) == 1 })
	require.Equal(t, 1, s.count(`SELECT count(*) FROM outbox WHERE sent_at IS NULL AND refusal LIKE '%TOO_LARGE%'`))
	require.EqualValues(t, orders, s.queue().Counts.Accepted, "one job for each order")
	require.Equal(t, 1, strings.Count(output, "duplicate=true"), output)

	// A new worker gets the first job again, and finds its order in the table charged.
	s.runUntil("work", func() bool { q := s.queue().Counts; return q.Acked+q.Dead == orders })
	require.Equal(t, 1250, s.count(`SELECT cents FROM balances WHERE customer = 'ann'`), "one result")
	require.Equal(t, 1, s.count(`SELECT duplicates FROM charged WHERE order_id = 1`), "one accounted duplicate")

	require.Equal(t, 1, s.count(`SELECT sum(duplicates) FROM charged`))
	require.Zero(t, s.count(`
		SELECT count(*) FROM (SELECT customer, sum(cents) FROM orders GROUP BY customer EXCEPT TABLE balances) AS wrong`))
	require.Equal(t, protocol.QueueCounts{Accepted: orders, Acked: orders}, s.queue().Counts)
	require.Len(t, s.queue().Partitions, 4)
	for _, p := range s.queue().Partitions {
		require.NotZero(t, p.Counts.Acked, "partition %d had no job", p.Partition)
	}

	// The oversized row is sent once it is repaired.
	_, err = s.db.Exec(t.Context(), `UPDATE outbox SET value = '{}', refusal = NULL WHERE refusal IS NOT NULL`)
	require.NoError(t, err)
	s.runUntil("relay", func() bool { return s.count(`SELECT count(*) FROM outbox WHERE sent_at IS NULL`) == 0 })
	require.EqualValues(t, orders+1, s.queue().Counts.Accepted)
}

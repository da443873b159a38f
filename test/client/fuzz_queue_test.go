package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
)

// FuzzLeases lets a broker answer HELLO and then say anything to a running loop over Deliveries,
// which acks what it gets. Whatever it is, nothing panics, every ack is told of exactly once, and
// everything ends.
func FuzzLeases(f *testing.F) {
	begun := responseTo(protocol.OpOpen, 1, &protocol.OpenReply{Handle: 1, Partitions: 1})
	begun = append(begun, responseTo(protocol.OpQueueSubscribe, 1<<32|1, &protocol.QueueSubscribeReply{VisibilityMillis: visible})...)
	settled := responseTo(protocol.OpSettle, 2, &protocol.SettleReply{})
	refused := responseTo(protocol.OpSettle, 2, &protocol.SettleReply{Refused: []protocol.SettleRefusal{{Item: 0, Status: protocol.LeaseLost}}})
	lease := clienttest.LeaseRun(1, []protocol.Grant{grant(7, 0, 2, 1)}, clienttest.Stored(0, "a", "b"))
	bad := clienttest.LeaseRun(1, []protocol.Grant{grant(7, 0, 2, 1), grant(8, 9, 1, 1)}, flip(clienttest.Stored(0, "abc", "b")))
	for _, rest := range [][]byte{lease, bad, append(append([]byte(nil), lease...), settled...), append(append([]byte(nil), bad...), refused...),
		clienttest.LeaseRun(1, []protocol.Grant{grant(7, 0, 1<<31, 1)}), clienttest.LeaseRun(9, nil)} {
		f.Add(append(append([]byte(nil), begun...), rest...))
	}
	f.Fuzz(func(t *testing.T, said []byte) {
		testenv.Run(t, func(t *testing.T) {
			c, err := client.Open(context.Background(), "pipe", client.Backoff(time.Hour, time.Hour), client.Dialer(talker(said)))
			require.NoError(t, err)
			q, err := c.Queue("t", "g", client.QueuePartition(0), client.Prefetch(4), client.DrainTimeout(time.Millisecond))
			require.NoError(t, err)
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Millisecond)
			defer cancel()
			taken, told := 0, make(chan error, 1000)
			for d, err := range q.Deliveries(ctx) {
				if err == nil && d.AckAsync(func(err error) { told <- err }) == nil {
					taken++
				}
			}
			require.Len(t, told, taken)
			require.NoError(t, c.Close())
		})
	})
}

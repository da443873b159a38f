package replica

import (
	"context"
	"encoding/binary"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/protocol"
)

// reserveTransport passes reservations to another node. Its other methods are not implemented.
type reserveTransport struct {
	Transport
	receiver *Node
}

func (r reserveTransport) Call(ctx context.Context, _ meta.NodeID, _ peer.Op, request []byte) ([]byte, error) {
	return r.receiver.ServeReserve(ctx, 1, request)
}

func TestTheDelayOfAcknowledgementsSteersTheReceiversCopyRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const least = 16 * mib
		receiver := &Node{}
		receiver.copy.pacer.least, receiver.copy.pacer.adaptive = least, true
		sender := &Node{cfg: Config{Transport: reserveTransport{receiver: receiver}}, spawn: func(job func()) { go job() }}
		b, g := sender.budget(2), &Group{scheduled: true}
		copyFor := func(d, delay time.Duration) (limit uint64) {
			for end := time.Now().Add(d); time.Now().Before(end); {
				p := &permit{group: g, size: permitBytes}
				b.request(p)
				for synctest.Wait(); !b.granted(p); {
					pass(time.Millisecond)
				}
				p.sentAt = time.Now().Add(-delay)
				b.acknowledged(p)
				b.release([]*permit{p})
			}
			return receiver.Stats().CopyLimit
		}
		require.Greater(t, copyFor(time.Second, time.Millisecond), uint64(least*3/2))
		require.EqualValues(t, least, copyFor(time.Second, 3*maxQueueDelay))
		require.Greater(t, copyFor(time.Second, time.Millisecond), uint64(least*3/2), "congestion is reported once")
	})
}

func TestPermitsInFlightStayWithinTheWindow(t *testing.T) {
	b, g := &sendBudget{balance: 2 * catchUpWindow}, &Group{scheduled: true}
	permits := make([]*permit, catchUpWindow/minPermit+2)
	for i := range permits {
		permits[i] = &permit{group: g, size: 1}
		b.request(permits[i])
	}
	withdrawn, last := permits[len(permits)-2], permits[len(permits)-1]
	require.True(t, permits[len(permits)-3].granted)
	require.False(t, withdrawn.granted)

	b.release([]*permit{withdrawn})
	require.False(t, last.granted)
	b.release(permits[:1])
	require.True(t, last.granted)
	require.False(t, withdrawn.granted)
	require.Zero(t, b.wanted)
}

func TestAMalformedReservationIsRefused(t *testing.T) {
	for _, request := range [][]byte{nil, binary.BigEndian.AppendUint64(nil, 1)} {
		_, err := new(Node).ServeReserve(t.Context(), 1, request)
		require.ErrorIs(t, err, protocol.BadRequest)
	}
}

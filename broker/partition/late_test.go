package partition

import (
	"cmp"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// addShortQueue creates a queue with one job, whose leases last for a second.
func (r *running) addShortQueue(settings ...protocol.Setting) {
	settings = append(settings, protocol.Setting{ID: protocol.SettingVisibility, Value: 1000})
	slices.SortFunc(settings, func(a, b protocol.Setting) int { return cmp.Compare(a.ID, b.ID) })
	r.addQueue(1, protocol.SubscriptionSpec{Name: "q", Settings: settings})
	r.publish("a")
}

func (r *running) firstJobState() protocol.MessageState { return r.lookUp(0, atOffset(0)).State }

var anyLease = protocol.Grant{Lease: protocol.AnyLease}

func TestTheLeaseOfAWorkerThatWillExtendItLastsLonger(t *testing.T) {
	withRunning(t, func(r *running) {
		r.addShortQueue()
		w := r.join(1, ConsumerOptions{})
		ExpectExtensions(w.Consumer, &w.reply)
		require.EqualValues(r, provisionalLease, w.reply.VisibilityMillis)
		w.take()
		r.pass((provisionalLease - 500) * time.Millisecond)
		require.Equal(r, protocol.StateLeased, r.firstJobState())
		r.pass(time.Second)
		require.NotEqual(r, protocol.StateLeased, r.firstJobState())
	})
}

func TestAnAckAfterTheEndOfALeaseCountsWithLateAcks(t *testing.T) {
	for _, named := range []bool{false, true} {
		withInterruptions(t, func(r *running, interrupt func(*running)) {
			r.addShortQueue()
			w := r.join(1, ConsumerOptions{Detached: true, LateAcks: true})
			g := w.take()
			if !named {
				g = anyLease
			}
			r.pass(time.Minute)
			require.False(r, r.join(1, ConsumerOptions{Consumer: 2}).try(protocol.SettleAck, g, ""))
			require.True(r, w.try(protocol.SettleAck, g, ""))
			interrupt(r)
			require.Equal(r, protocol.StateAcked, r.firstJobState())
		})
	}
}

func TestALateExtensionLeasesTheJobAgain(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		r.addShortQueue()
		w := r.join(1, ConsumerOptions{Detached: true, LateAcks: true})
		w.take()
		r.pass(time.Minute)
		require.Equal(r, protocol.StateReady, r.firstJobState())
		require.True(r, w.try(protocol.SettleExtend, anyLease, ""))
		interrupt(r)
		require.Equal(r, protocol.StateLeased, r.firstJobState())
	})
}

func TestALateAckEndsTheLeaseOfAnotherWorkerUnlessKeysAreOrdered(t *testing.T) {
	for ordered, want := range map[uint64]protocol.MessageState{0: protocol.StateAcked, 1: protocol.StateLeased} {
		withRunning(t, func(r *running) {
			r.addShortQueue(protocol.Setting{ID: protocol.SettingOrdered, Value: ordered})
			r.join(1, ConsumerOptions{Consumer: 2}).take()
			accepted := r.join(1, ConsumerOptions{LateAcks: true}).try(protocol.SettleAck, anyLease, "")
			require.Equal(r, ordered == 0, accepted)
			require.Equal(r, want, r.firstJobState())
		})
	}
}

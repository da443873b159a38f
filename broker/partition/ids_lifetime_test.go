package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// storesID publishes a message, and reports whether its ID was new.
func (r *running) storesID(id string) bool {
	before := r.end()
	r.publishWithIDs(id)
	return r.end() > before
}

func TestTheIDOfACancelledDelayedMessageStaysUnlessItIsFreed(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		r.delayWithIDs(time.Hour, "waiting")
		_, err := r.p.delays.Cancel(r.Context(), r.delayWithIDs(time.Hour, "cancelled"))
		require.NoError(r, err)
		_, err = r.p.delays.CancelAndFreeIDs(r.Context(), r.delayWithIDs(time.Hour, "freed"))
		require.NoError(r, err)
		later := r.delayWithIDs(time.Hour, "freed later")
		_, err = r.p.delays.Cancel(r.Context(), later)
		require.NoError(r, err)
		interrupt(r)

		freed, err := r.p.delays.CancelAndFreeIDs(r.Context(), later)
		require.NoError(r, err)
		require.True(r, freed)
		for id, want := range map[string]bool{"waiting": false, "cancelled": false, "freed": true, "freed later": true} {
			require.Equal(r, want, r.storesID(id), id)
		}
	})
}

func TestARepeatOfACancelledJobIsToldOfTheCancellation(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		r.addQueue(1, protocol.SubscriptionSpec{Name: "q"})
		r.publishWithIDs("cancelled", "kept")
		r.act(protocol.OpMessageCancel, "q", 0)
		interrupt(r)
		for id, want := range map[string]bool{"cancelled": true, "kept": false} {
			receipt := r.p.AppendOnce([]storage.Entry{batchWithIDs(r.T, protocol.Prelude{}, id)}, true, nil)[0]
			require.NoError(r, receipt.Err)
			require.Equal(r, want, receipt.Parts[0].Cancelled, id)
		}
	})
}

func TestATopicCannotRerouteWhileItRemembersIDs(t *testing.T) {
	withRunning(t, func(r *running) {
		require.NoError(r, r.p.CheckRerouting(time.Minute))
		r.publishWithIDs("a")
		r.pass(30 * time.Second)
		require.ErrorIs(r, r.p.CheckRerouting(time.Minute), protocol.BadRequest)
		require.NoError(r, r.p.CheckRerouting(10*time.Second))
	}, minuteIDWindow)
}

func TestIDsAreNotRememberedWithoutAWindow(t *testing.T) {
	withRunning(t, func(r *running) {
		require.True(r, r.storesID("a"))
		require.True(r, r.storesID("a"))
		require.Zero(r, r.p.RememberedIDs())
	}, protocol.Setting{ID: protocol.SettingIDWindow, Value: 0})
}

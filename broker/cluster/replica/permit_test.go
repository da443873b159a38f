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
)

// withoutPermits returns a group whose third replica has reconnected and waits for a permit that never comes.
func withoutPermits(t *testing.T, configure ...func(*GroupConfig)) (*sim, *simHost, *sendBudget) {
	s, h := ledGroup(t, 3, configure...)
	budget := h.life.node.budget(3)
	budget.reserving = true // the reply never comes
	s.isolate(3)
	s.pass(1, nil)
	s.commit(h, 10)
	clear(s.cut)
	s.pass(2*heartbeatTicks, nil)
	return s, h, budget
}

func TestAFollowerGetsOldFramesAsSoonAsItsPermitIsGranted(t *testing.T) {
	s, h, budget := withoutPermits(t)
	g := s.nodes[2].g
	require.EqualValues(t, 1, g.last)
	require.Len(t, budget.waiting, 1)
	budget.credit(permitBytes)
	s.drain(nil)
	require.Equal(t, h.life.g.last, g.last)

	h.publish(10)
	s.drain(nil)
	require.Equal(t, h.life.g.last, g.last, "new frames need no permit")
	require.Zero(t, budget.inFlight)
}

func TestTheMetadataAndTheTargetOfATransferNeedNoPermit(t *testing.T) {
	t.Run("metadata", func(t *testing.T) {
		s, h, _ := withoutPermits(t, func(cfg *GroupConfig) { cfg.OnCommit = func(uint64) {} })
		require.Equal(t, h.life.g.last, s.nodes[2].g.last)
	})
	t.Run("transfer", func(t *testing.T) {
		s, _, _ := withoutPermits(t)
		result := s.transferTo(s.nodes[2])
		s.drain(nil)
		require.NoError(t, answer(t, result))
	})
}

// A permit that is never released would hold up every other group's catching up.
func TestAPermitThatIsNoLongerNeededIsWithdrawn(t *testing.T) {
	for name, end := range map[string]func(*sim){
		"the leader steps down":     func(s *sim) { s.serving(2, nil) },
		"the follower is removed":   func(s *sim) { s.reconfigureTo(context.Background(), membership{Voters: threeMembers[:2]}) },
		"the follower is cut off":   func(s *sim) { s.isolate(3) },
		"commits need the follower": func(s *sim) { s.isolate(2) },
	} {
		t.Run(name, func(t *testing.T) {
			s, _, budget := withoutPermits(t)
			require.NotZero(t, budget.wanted)
			end(s)
			s.pass(1, nil)
			require.Zero(t, budget.wanted)
			require.Empty(t, budget.waiting)
		})
	}
}

func TestAPermitWhosePieceIsNotAcknowledgedExpires(t *testing.T) {
	s, _, budget := withoutPermits(t)
	budget.credit(budget.wanted)
	s.pass(permitTicks-1, framesTo(3))
	require.NotZero(t, budget.inFlight)
	s.pass(2, framesTo(3))
	require.Zero(t, budget.inFlight)
}

func TestLiveFramesThatAFollowerMissesPayForOldOnes(t *testing.T) {
	s, h, budget := withoutPermits(t)
	h.publish(int(budget.wanted))
	s.drain(nil)
	require.Greater(t, s.nodes[2].g.last, uint64(1))
}

func TestCreditDoesNotAccumulateBeyondTheWindow(t *testing.T) {
	b := new(sendBudget)
	b.credit(catchUpWindow)
	b.credit(catchUpWindow)
	require.EqualValues(t, catchUpWindow, b.balance)
}

// reservations is a transport that keeps the requests of its calls. Its other methods are not implemented.
type reservations struct {
	Transport
	requests [][]byte
	reply    []byte
}

func (r *reservations) Call(_ context.Context, _ meta.NodeID, _ peer.Op, request []byte) ([]byte, error) {
	r.requests = append(r.requests, request)
	return r.reply, nil
}

func TestReservationsFollowTheLastReplyOneAtATime(t *testing.T) {
	const rate = 1 << 30
	var jobs []func()
	transport := &reservations{reply: binary.BigEndian.AppendUint64(nil, rate)}
	n := &Node{cfg: Config{Transport: transport}, spawn: func(job func()) { jobs = append(jobs, job) }}
	b, g := n.budget(2), &Group{scheduled: true}
	reserve := func() []byte {
		b.balance, jobs = 0, nil
		first, second := &permit{group: g, size: 100}, &permit{group: g, size: 100}
		b.request(first)
		b.request(second)
		b.release([]*permit{second})
		require.Len(t, jobs, 1)
		jobs[0]()
		require.True(t, first.granted)
		return transport.requests[len(transport.requests)-1]
	}
	fixed := binary.BigEndian.AppendUint32(nil, 100)
	require.Equal(t, fixed, reserve())
	transport.reply = nil // the other node was rolled back to a release that refuses the longer request
	adaptive := reserve()
	require.Len(t, adaptive, 5)
	require.InDelta(t, rate*reservationTime.Seconds(), binary.BigEndian.Uint32(adaptive), 1)
	require.Equal(t, fixed, reserve())
}

func TestAPauseInACopyEarnsNoBurst(t *testing.T) {
	p, now := pacer{least: 1000}, time.Unix(1000, 0)
	for range 2 {
		require.Zero(t, p.book(now, 500))
		require.Equal(t, time.Second/2, p.book(now, 500))
		now = now.Add(time.Minute)
	}
}

func TestBytesWhoseWaitWasCancelledAreNotCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := new(Node)
		n.copy.pacer.least = 1000
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.NoError(t, n.PaceCopy(ctx, 5000))
		require.ErrorIs(t, n.PaceCopy(ctx, 100), context.DeadlineExceeded)
		require.EqualValues(t, 5000, n.Stats().CopiedBytes)
	})
}

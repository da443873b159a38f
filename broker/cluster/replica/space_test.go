package replica

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

func TestALeaderAdmitsWhatItsFollowersHaveSpaceFor(t *testing.T) {
	const finishing, exhausted = FullDisk | roomToFinish, FullDisk | noRoomToLease
	for name, c := range map[string]struct {
		second, third       Unfit
		thirdDown           bool
		publish, finish     error
		needsFull, canLease bool
	}{
		"one is full":           {second: exhausted, canLease: true},
		"both can finish":       {second: finishing, third: finishing, publish: storage.ErrNoSpace, needsFull: true, canLease: true},
		"one can finish":        {second: exhausted, third: finishing, publish: storage.ErrNoSpace, needsFull: true, canLease: true},
		"neither can finish":    {second: FullDisk, third: FullDisk, publish: storage.ErrNoSpace, finish: storage.ErrNoSpace, needsFull: true, canLease: true},
		"neither can lease":     {second: exhausted, third: exhausted, publish: storage.ErrNoSpace, finish: storage.ErrNoSpace, needsFull: true},
		"the other one is down": {second: exhausted, thirdDown: true, publish: protocol.NoQuorum, finish: protocol.NoQuorum, needsFull: true},
	} {
		t.Run(name, func(t *testing.T) {
			script(t, 3, func(s *sim) {
				h := s.serving(1, nil)
				require.False(t, h.w.FollowerFull())
				h.life.node.PeerUnfit(2, c.second)
				h.life.node.PeerUnfit(3, c.third)
				if c.thirdDown {
					s.isolate(3)
				}
				s.pass(1, nil)

				require.ErrorIs(t, h.w.admit(h.w.refusal.Load()), c.publish)
				require.Equal(t, c.publish != nil, h.life.g.Status().NoSpace)
				require.ErrorIs(t, h.w.AdmitFinishing(), c.finish)
				require.True(t, h.w.FollowerFull())
				require.Equal(t, c.needsFull, h.w.NeedsFullFollowers())
				require.Equal(t, c.needsFull, h.life.g.spaceFlags(kindAppend) == flagNeeded)
				require.Equal(t, c.canLease, h.w.MajorityCanLease())
			})
		})
	}
}

func TestALeaderWhoseMessagesFitOnNoFollowerStepsDownUnlessThatCannotHelp(t *testing.T) {
	for name, c := range map[string]struct{ exhausted, acksAhead, stays bool }{
		"the followers can elect another":    {},
		"the followers cannot store a vote":  {exhausted: true, stays: true},
		"the messages were answered already": {acksAhead: true, stays: true},
	} {
		t.Run(name, func(t *testing.T) {
			script(t, 3, func(s *sim) {
				h := s.serving(1, nil)
				g, w := h.life.g, h.w
				if c.acksAhead {
					w.SetEarlyAcks(func() {}, nil)
				}
				h.publish(10)
				h.life.node.PeerUnfit(2, FullDisk)
				h.life.node.PeerUnfit(3, FullDisk)
				fullFollowers := func(p *packet, m message) bool {
					if c.exhausted && m.kind == kindHeartbeatReply {
						m.flags |= flagExhausted
						copy(p.m.Head, m.appendTo(nil))
					}
					return m.kind == kindAppend && m.from == 11
				}
				b := w.joinBarrier()
				s.pass(blockedTicks-1, fullFollowers)
				require.NotNil(t, g.lead, "the followers have time to use their reserve")
				require.NoError(t, b.err)

				s.pass(2, fullFollowers)
				if !c.stays {
					require.ErrorIs(t, b.err, clusterapi.ErrDeposed)
					s.pass(electionTicks, fullFollowers)
					require.Contains(t, s.nodes[1:3], s.leader())
					return
				}
				require.ErrorIs(t, b.err, clusterapi.ErrBlocked)
				s.pass(2*stalledTicks, fullFollowers)
				require.True(t, g.Status().Serving)
				require.Equal(t, w.term, g.state.Term)
			})
		})
	}
}

package replica

import (
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
)

// These tests cover the departures from Raft's contract that the package comment lists, and the order of
// the messages in a Ready, which the contract leaves open.

func progressOf(leader *Group, id uint64) tracker.Progress { return leader.raft.Status().Progress[id] }

func TestRaftKeepsThePositionOfAFollowerForWhichEntriesReturnsNothing(t *testing.T) {
	script(t, 3, func(s *sim) {
		h := s.serving(1, nil)
		g := h.life.g
		s.trimAll(h) // so that Raft has a snapshot to fall back on
		s.isolate(3)
		s.pass(1, nil)
		h.publish(10)
		h.publish(10)
		s.drain(nil)
		clear(s.cut)
		s.nodes[0].detect()
		g.lead.follower(13).catchUp.limited = true // and it has no permit
		match := progressOf(g, 13).Match
		entries, err := raftLog{g}.Entries(match+1, g.last+1, math.MaxUint64)
		require.NoError(t, err)
		require.Empty(t, entries)

		for _, c := range []struct {
			reply pb.MessageType
			state tracker.StateType
		}{
			{pb.MsgHeartbeatResp, tracker.StateProbe},
			{pb.MsgAppResp, tracker.StateReplicate},
			{pb.MsgHeartbeatResp, tracker.StateReplicate},
		} {
			require.NoError(t, g.raft.Step(&pb.Message{Type: &c.reply, From: new(uint64(13)), Term: new(uint64(g.state.Term)), Index: &match}))
			rd := g.raft.Ready()
			for _, p := range rd.Messages {
				require.Equal(t, pb.MsgApp, p.GetType())
				require.Equal(t, match, p.GetIndex())
				require.Empty(t, p.Entries)
			}
			require.NoError(t, g.carryOut(rd, nil))
			progress := progressOf(g, 13)
			require.Equal(t, c.state, progress.State)
			require.Equal(t, match+1, progress.Next)
			require.Zero(t, progress.Inflights.Count())
		}

		s.pass(electionTicks, nil)
		require.Equal(t, g.last, s.nodes[2].g.last)
		require.Zero(t, s.count["snapshots"])
	})
}

// Raft reads the entries after its applied index for other purposes than sending them, and then panics if it gets none.
func TestEntriesWithholdsNothingThatRaftHasYetToApply(t *testing.T) {
	script(t, 3, func(s *sim) {
		h := s.serving(1, nil)
		g := h.life.g
		h.publish(10)
		s.exchange()
		for _, id := range []uint64{12, 13} {
			g.raft.ReportUnreachable(id)
			g.lead.follower(id).catchUp.limited = true
		}
		next := g.raft.BasicStatus().Applied + 1
		require.Equal(t, next, progressOf(g, 13).Next)

		entries, err := raftLog{g}.Entries(next, g.last+1, math.MaxUint64)
		require.NoError(t, err)
		require.Len(t, entries, 1)
	})
}

func TestEntriesThatRaftTakesAsStableCountOnlyAfterTheirFlush(t *testing.T) {
	for name, c := range map[string]struct {
		size  int
		early []meta.NodeID // flush at once, and are one short of a majority
		late  meta.NodeID
	}{
		"the only voter": {size: 1, late: 1},
		"the leader":     {size: 3, early: []meta.NodeID{2}, late: 1},
		"a follower":     {size: 3, early: []meta.NodeID{1}, late: 2},
	} {
		t.Run(name, func(t *testing.T) {
			script(t, c.size, func(s *sim) {
				h := s.serving(1, nil)
				g, late := h.life.g, s.nodes[c.late-1]
				before := g.applied
				h.publish(10)
				s.exchange()
				for _, id := range c.early {
					s.nodes[id-1].flushLog()
				}
				s.exchange()
				g.post(g.sendHeartbeats) // the replies make the leader ask again
				s.exchange()
				require.Equal(t, before+1, late.g.last)
				require.Equal(t, before, progressOf(g, late.g.self).Match)
				require.Equal(t, before, g.raft.BasicStatus().GetCommit())

				late.flushLog()
				s.exchange()
				require.Equal(t, before+1, g.applied)
			})
		})
	}
}

func TestTheWriteOfAReadyCanBeAnywhereAmongItsMessages(t *testing.T) {
	isVote := func(m message) bool { return m.kind == kindVote }
	for position := range 3 {
		script(t, 3, func(s *sim) {
			s.serving(1, nil)
			n := s.nodes[1]
			g, term := n.g, n.g.state.Term
			require.NoError(t, g.raft.Step(&pb.Message{Type: new(pb.MsgTimeoutNow), From: new(uint64(11)), Term: new(uint64(term))}))
			rd := g.raft.Ready()
			require.Len(t, rd.Messages, 3, "two requests for votes, and the write of the term")
			write := slices.IndexFunc(rd.Messages, isStorageAppend)
			rd.Messages[write], rd.Messages[position] = rd.Messages[position], rd.Messages[write]

			require.NoError(t, g.carryOut(rd, nil))
			g.poll()
			require.Equal(t, term+1, g.state.Term)
			require.False(t, slices.ContainsFunc(s.exchange(), isVote), "a request left before its term was durable")
			n.flushState()
			require.True(t, slices.ContainsFunc(s.exchange(), isVote))
		})
	}
}

func TestTheMembershipOfASnapshotOutlastsTheOlderRecordsAfterIt(t *testing.T) {
	for name, restarts := range map[string]bool{"running": false, "restarted": true} {
		t.Run(name, func(t *testing.T) {
			script(t, 3, func(s *sim) {
				h := s.serving(1, nil)
				leader, behind, spare := h.life.g, s.nodes[2], s.nodes[3]
				s.isolate(3)
				s.trimAll(h)
				s.moved, spare.replica = true, 14
				s.want.Voters = append(s.want.Voters, meta.Replica{ID: 14, Node: 4})
				spare.startReplica()
				for i := 0; !s.converged(h.n); i++ {
					require.Less(t, i, 100, "replica 14 does not accept a snapshot from before it joined")
					s.pursue()
					s.pass(1, nil)
				}
				require.EqualValues(t, 1, spare.node.snapshots.Load())

				clear(s.cut)
				frames := func(p *packet, m message) bool { return p.to == 3 && m.kind == kindAppend }
				for i := 0; behind.node.snapshots.Load() == 0; i++ {
					require.Less(t, i, 100, "no snapshot")
					s.pass(1, frames)
				}
				require.Less(t, behind.g.last+1, leader.state.Members.Index, "both CONF records follow the snapshot")
				if restarts {
					behind.powerCut()
					behind.run()
				}
				requireCurrent := func() {
					require.Equal(t, leader.state.Members.Index, behind.g.state.Members.Index)
					require.Equal(t, leader.raft.Status().Config.String(), behind.g.raft.Status().Config.String())
				}
				requireCurrent()

				sendUpTo(leader, behind.g, leader.state.Members.Index-1)
				require.Equal(t, leader.state.Members.Index-1, behind.g.applied, "it has committed the record that adds the learner")
				requireCurrent()
			})
		})
	}
}

// sendUpTo gives a follower the leader's committed frames up to an index, one in each append.
func sendUpTo(leader, follower *Group, last uint64) {
	for index := follower.last + 1; index <= last; index++ {
		f, err := leader.log.ReadFrame(index, nil)
		must(err)
		follower.receive(&message{kind: kindAppend, from: leader.self, to: follower.self, node: leader.n.cfg.Self, term: leader.state.Term,
			index: index - 1, logTerm: leader.replica.TermAt(index - 1), count: 1, extra: uint64(f.Term()), commit: index, body: &buffer{b: f}})
	}
}

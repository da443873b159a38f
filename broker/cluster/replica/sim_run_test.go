package replica

import (
	"encoding/binary"
	"flag"
	"fmt"
	"slices"
	"testing"
	"testing/cryptotest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

var (
	firstSeed = flag.Uint64("seed", 0, "first seed of the simulation")
	seedCount = flag.Uint64("seeds", 0, "how many seeds to run; default 50, or 20,000 in a soak run")
)

// simulate runs a script and the recovery after it, and returns the first violation.
func simulate(t *testing.T, seed uint64, size int, omitted rule, script func(*sim)) (s *sim, broken violation) {
	cryptotest.SetGlobalRandom(t, seed) // Raft's election timeouts
	s = newSim(seed, size, omitted)
	defer s.close()
	defer func() {
		switch p := recover().(type) {
		case nil:
		case violation:
			broken = p
		default:
			t.Errorf("seed %d panics", seed)
			panic(p)
		}
	}()
	s.boot()
	script(s)
	s.recover()
	return s, ""
}

func sizeOf(seed uint64) int { return []int{3, 5, 3, 1, 3}[seed%5] }

func randomSteps(s *sim) {
	for range 1500 * len(s.nodes) {
		s.step()
	}
}

func TestSimulation(t *testing.T) {
	seeds := *seedCount
	switch {
	case seeds != 0:
	case soak.Enabled():
		seeds = 20_000
	case testing.Short():
		seeds = 5
	default:
		seeds = 50
	}
	total, failures := map[string]int{}, 0
	for seed := *firstSeed; seed < *firstSeed+seeds && failures < 10; seed++ {
		s, broken := simulate(t, seed, sizeOf(seed), 0, randomSteps)
		if broken != "" {
			failures++
			t.Errorf("%d nodes; repeat with -run TestSimulation$ -seed %d -seeds 1\n%s", sizeOf(seed), seed, broken)
		}
		for what, n := range s.count {
			total[what] += n
		}
	}
	t.Logf("seeds %d to %d: %v", *firstSeed, *firstSeed+seeds-1, total)
	if seeds >= 50 {
		for _, what := range []string{"acknowledgements", "barriers", "takeovers", "power cuts", "snapshots", "compacted segments",
			"membership changes", "file ranges"} {
			require.Greater(t, total[what], int(seeds/10), what)
		}
	}
}

func TestASeedRepeatsItsRun(t *testing.T) {
	for _, seed := range []uint64{2648, 2823, 3143} { // with power cuts during compactions
		first, _ := simulate(t, seed, sizeOf(seed), 0, randomSteps)
		second, _ := simulate(t, seed, sizeOf(seed), 0, randomSteps)
		require.Equal(t, first.count, second.count, "seed %d", seed)
		require.True(t, slices.Equal(first.changed, second.changed), "seed %d changed other files, or in another order", seed)
	}
}

// isolate cuts a node off.
func (s *sim) isolate(id meta.NodeID) {
	for _, n := range s.nodes {
		s.cut[[2]meta.NodeID{id, n.id}], s.cut[[2]meta.NodeID{n.id, id}] = true, true
	}
}

// serving waits until node id serves the partition, and returns its host.
func (s *sim) serving(id meta.NodeID, hold func(*packet, message) bool) *simHost {
	s.calm = true
	n := s.nodes[id-1]
	for i := 0; n.g.lead == nil || !n.g.lead.serving; i++ {
		s.check(i < 100, 13, "node %d does not become the leader", id)
		if leader := s.leader(); leader != nil && leader != n {
			g := leader.g
			g.post(func() { _ = g.beginTransfer(id, g.state.Members.Voters, nil) }) // it is repeated
		}
		s.pass(1, hold)
	}
	return &n.host
}

// deposeUnnoticed makes node 2 the leader while node 1 neither ticks nor hears anything.
func (s *sim) deposeUnnoticed(hold func(*packet, message) bool) *simHost {
	s.isolate(1)
	for _, n := range s.nodes[1:] {
		n.detect()
	}
	s.drain(hold)
	s.check(s.nodes[1].host.w != nil, 13, "node 2 did not take over")
	return &s.nodes[1].host
}

// directed are the cases that random steps rarely reach. Each fails without its rule, if it names one.
var directed = []struct {
	name   string
	rule   rule
	broken string
	script func(*sim)
}{
	{"step-down between append and propose", ruleCutUnproposed, "invariant 4", func(s *sim) {
		old := s.serving(1, nil)
		s.deposeUnnoticed(nil)
		g := old.life.g
		g.post(func() { // the append comes after the worker has proposed, and the new leader's heartbeat after that
			old.publish(10)
			g.receive(&message{kind: kindHeartbeat, from: 12, to: 11, term: g.state.Term + 1, node: 2})
		})
		s.drain(nil)
	}},
	{"truncation during a send", ruleCheckTerms, "invariant 2", func(s *sim) {
		// Node 5 is sent frames of node 1, whose file meanwhile holds frames of node 2, of equal size.
		old := s.serving(1, nil)
		s.pass(1, nil)
		old.log.SetOptions(storage.LogOptions{}) // one segment
		s.nodes[1].g.log.SetOptions(storage.LogOptions{})
		late := func(p *packet, m message) bool { return p.from == 1 && m.term == 2 && m.kind == kindAppend }
		old.append(control(protocol.ControlNoop, nil), true)
		old.publish(2 * inlineBytes)
		s.drain(late)
		s.isolate(5)
		s.deposeUnnoticed(late).publish(2 * inlineBytes)
		s.drain(late)
		clear(s.cut)
		s.isolate(5)
		s.cut[[2]meta.NodeID{1, 5}] = false
		s.nodes[0].detect()
		s.nodes[1].node.PeerChanged(1, true)
		s.drain(late)
		s.drain(nil)
		five := s.nodes[4].g
		for i := uint64(1); i <= five.last; i++ {
			s.check(five.replica.TermAt(i) <= five.state.Term, 2, "replica 15 took a frame of term %d in term %d", five.replica.TermAt(i), five.state.Term)
		}
	}},
	{"re-election of the same node", ruleCloseWriter, "invariant 4", func(s *sim) {
		g := s.serving(1, nil).life.g
		g.post(func() { g.restart(nil) })
		s.drain(nil)
		s.serving(1, nil).publish(10)
		s.checkClosedWriters()
	}},
	{"barrier on a deposed leader", ruleConfirmBarrier, "invariant 11", func(s *sim) {
		old := s.serving(1, nil)
		s.deposeUnnoticed(nil).publish(10)
		s.drain(nil)
		old.barrier()
		s.drain(nil)
	}},
	{"checkpoint awaiting commit", 0, "", func(s *sim) {
		old := s.serving(1, nil)
		s.isolate(1)
		old.publish(10)
		s.drain(nil)
		s.check(old.log.SaveChunkedCheckpoint(old.log.Written().Index, nil, nil, checkpointfile.ChunkBytes) != nil, 6, "a checkpoint of uncommitted frames was saved")
		s.deposeUnnoticed(nil).publish(20)
	}},
	{"snapshot against append, then takeover", ruleInstallCheckpoint, "invariant 6", func(s *sim) {
		h := s.serving(1, nil)
		late := func(p *packet, m message) bool { return p.to == 3 && m.kind == kindAppend && m.index < 3 }
		h.publish(3000)
		s.drain(late)
		s.isolate(3)
		s.pass(1, late)
		for range 3 {
			h.publish(3000)
			s.drain(late)
		}
		h.append(control(controlTrim, binary.BigEndian.AppendUint64(nil, 3)), true)
		s.drain(late)
		h.catchUp()
		must(h.maintain())
		clear(s.cut)
		for i := 0; s.nodes[2].node.snapshots.Load() == 0; i++ {
			s.check(i < 20, 13, "no snapshot")
			s.pass(1, func(p *packet, m message) bool { return p.to == 3 && m.kind == kindAppend })
		}
		s.nodes[2].g.files.retryAt = 1000 // no Mirror installs the checkpoint
		s.serving(3, nil)                 // after the old append has arrived
		s.nodes[2].g.files.retryAt = 0
	}},
	{"restart between two CONF records", ruleFindChanges, "invariant 12", func(s *sim) {
		s.serving(1, nil)
		follower, spare := s.nodes[1], s.nodes[3]
		s.moved, spare.replica = true, 14
		s.want.Voters = append(s.want.Voters[:2:2], meta.Replica{ID: 14, Node: 4})
		spare.startReplica()
		for i := 0; len(follower.g.changes) == 0 || follower.g.state.Members.Index == 0; i++ {
			s.check(i < 100, 13, "no second CONF record")
			s.pursue()
			s.pass(1, func(_ *packet, m message) bool { return m.kind == kindAppendReply && m.index > 2 })
		}
		follower.powerCut()
	}},
	{"two CONF records with an old commit index", 0, "", func(s *sim) {
		// A leader that has restarted can send such an index, because it saves none beyond its own durable frames.
		forgetCommit := func(p *packet, m message) bool {
			if p.to == 3 {
				m.commit = 0
				copy(p.m.Head, m.appendTo(nil))
			}
			return false
		}
		s.serving(1, nil)
		follower, spare := s.nodes[2], s.nodes[3]
		s.moved, spare.replica = true, 14
		s.want.Voters = append(s.want.Voters, meta.Replica{ID: 14, Node: 4})
		spare.startReplica()
		for i := 0; len(s.nodes[0].g.state.Members.Voters) < 4; i++ {
			s.check(i < 100, 13, "replica 14 does not become a voter")
			s.pursue()
			s.pass(1, forgetCommit)
		}
		s.check(len(follower.g.state.Members.Learners) == 1, 12, "replica 13 has the members %+v", follower.g.state.Members)
	}},
}

func TestDirectedCases(t *testing.T) {
	for _, c := range directed {
		t.Run(c.name, func(t *testing.T) {
			size := 3
			if c.rule == ruleCheckTerms {
				size = 5
			}
			_, broken := simulate(t, 1, size, 0, c.script)
			require.Empty(t, broken)
			if c.rule != 0 {
				_, broken = simulate(t, 1, size, c.rule, c.script)
				require.Contains(t, string(broken), c.broken, "without the rule")
			}
		})
	}
}

func TestAVoteThatIsRepeatedAfterAStopIsDurable(t *testing.T) {
	_, broken := simulate(t, 1, 3, 0, func(s *sim) {
		n := s.nodes[2]
		for term := uint32(5); term < 25; term++ {
			ask := func() {
				g := n.g
				g.post(func() { g.receive(&message{kind: kindVote, from: 11, to: 13, term: term, node: 1}) })
				n.run()
			}
			ask()
			n.stopReplica()
			n.startReplica()
			ask()
			s.check(s.votes[[2]uint64{13, uint64(term)}] == 11, 13, "no vote in term %d", term)
			n.powerCut()
			n.detect()
		}
	})
	require.Empty(t, broken)
}

func TestABarrierEndsWhenTheOnlyOtherVoterIsRemoved(t *testing.T) {
	s, broken := simulate(t, 1, 1, 0, func(s *sim) {
		s.serving(1, nil)
		to := s.nodes[1]
		s.moved, to.replica, s.want.Voters = true, 12, []meta.Replica{{ID: 12, Node: 2}}
		to.startReplica()
		for i := 0; to.host.w == nil; i++ {
			s.check(i < 100, 13, "node 2 does not become the leader")
			s.pursue()
			s.pass(1, nil)
		}
		to.host.barrier()
		s.pursue()
		s.drain(func(_ *packet, m message) bool { return m.kind == kindHeartbeatReply })
		s.check(s.converged(to), 13, "replica 11 was not removed")
	})
	require.Empty(t, broken)
	require.Equal(t, 1, s.count["barriers"])
}

func TestAPreVoteWithAShortLogDoesNotSplitTheVote(t *testing.T) {
	_, broken := simulate(t, 1, 5, 0, func(s *sim) {
		old := s.serving(1, nil)
		s.isolate(5)
		old.publish(10)
		s.drain(nil)
		clear(s.cut)
		s.isolate(1)
		for _, n := range s.nodes[1:5] {
			n.g.post(func() { n.g.leaderLost(false) })
		}
		s.drain(nil)
		short := s.nodes[4].g
		short.post(short.preVote)
		s.drain(nil)
		s.check(s.leader() != s.nodes[0], 13, "the first election has no winner")
	})
	require.Empty(t, broken)
}

func TestSimulationFailsWithoutARule(t *testing.T) {
	for omitted, invariant := range map[rule]int{ruleFlushBeforeAck: 3, ruleDurableVote: 1, ruleQuorumCommit: 3} {
		var broken violation
		for seed := uint64(0); seed < 20 && broken == ""; seed++ {
			_, broken = simulate(t, seed, 3, omitted, randomSteps)
		}
		require.Contains(t, string(broken), fmt.Sprintf("invariant %d:", invariant), "without rule %d", omitted)
	}
}

package replica

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
)

// The simulator checks these invariants after every turn of a worker:
//
//	 1  One leader per term, whose term and vote are durable. One vote per replica and term.
//	 2  Equal indexes of committed frames have equal term, offset, time, body and segment boundary.
//	 3  What is acknowledged or visible is durable on a majority and never lost. Compaction keeps each key's last value.
//	 4  A closed Writer appends nothing. A follower's log ends at Raft's last index.
//	 5  A power cut leaves no log damaged or read-only.
//	 6  Any leader's checkpoint plus log gives the same state as the whole history.
//	 7  The start offset never decreases, and followers remove only what a leader removed.
//	11  After Barrier, a leader has everything that any leader acknowledged before it.
//	12  A replica knows every CONF record of its log, and has applied all but the last.
//	13  After the faults end, there is a leader, every member catches up, and the group goes quiet.
//
// The simulation in test/sim checks the rules that need whole brokers.

// model is the one true history.
type model struct {
	frames  []committedFrame // by index; 0 is the empty log
	leaders map[uint32]uint64
	votes   map[[2]uint64]uint64 // replica and term: candidate
	acked   uint64               // highest index acknowledged
	removed uint64               // highest start offset of any leader
	closed  []clusterapi.Writer
}

type committedFrame struct {
	sum       uint64
	term      uint32
	offset    uint64
	key       string // empty in a control record
	tombstone bool
	state     hostState // after it
}

func (m *model) init() {
	m.frames, m.leaders, m.votes = make([]committedFrame, 1), map[uint32]uint64{}, map[[2]uint64]uint64{}
}

// hostState is what the simulated broker builds from its log.
type hostState struct {
	Index uint64
	Sum   uint64 // of all frames
	Trim  uint64 // offset of the last trim record
}

// controlTrim is the simulated broker's record of a trim.
const controlTrim = protocol.ControlOffset

func sumOf(f protocol.Frame) uint64 {
	h := f.Header()
	return xxhash.Sum64(f[17:len(f)-protocol.TailSize]) + 3*h.Offset() + 5*h.Timestamp() + 7*uint64(f.Term()) + 11*uint64(f.StampFlags())
}

func (st hostState) apply(f protocol.Frame) hostState {
	st.Index, st.Sum = f.Index(), 31*st.Sum+sumOf(f)
	if f.Opcode() == controlTrim {
		st.Trim = max(st.Trim, binary.BigEndian.Uint64(f.Body()))
	}
	return st
}

// simHost is a node's broker and transport.
type simHost struct {
	n          *simNode
	life       *simLife
	interleave bool

	w        *writer // between Lead and Resign
	log      *storage.Log
	state    hostState
	pending  []pendingAck
	barriers []pendingBarrier
}

type pendingAck struct{ index, sum uint64 }

type pendingBarrier struct {
	*barrier
	acked uint64 // when it began
}

// Lead implements Host.
func (h *simHost) Lead(_ meta.PartitionID, log *storage.Log, w clusterapi.Writer) error {
	s := h.n.s
	if h.life.image != nil || h.n.leadFault != nil {
		return h.n.leadFault
	}
	s.check(h.w == nil, 4, "Lead without Resign")
	s.count["takeovers"]++
	h.w, h.log, h.state = w.(*writer), log, hostState{}
	_, body, err := log.LoadCheckpoint()
	must(err)
	if body != nil {
		must(json.Unmarshal(body, &h.state))
	}
	h.catchUp()
	if err := h.maintain(); err != nil {
		return err
	}
	if w.Term() == slices.Max(slices.Collect(maps.Keys(s.leaders))) && h.life.image == nil {
		s.checkContents(h.n)
		s.check(log.Start() >= s.removed, 7, "the new leader starts at %d, an earlier one at %d", log.Start(), s.removed)
	}
	return nil
}

// Resign implements Host.
func (h *simHost) Resign(meta.PartitionID) {
	s := h.n.s
	if h.w != nil && h.life.image == nil {
		h.collect()
		s.closed = append(s.closed[max(0, len(s.closed)-3):], h.w)
	}
	h.w, h.pending, h.barriers = nil, nil, nil
}

// catchUp applies committed frames to the state.
func (h *simHost) catchUp() {
	s := h.n.s
	committed, _ := h.w.Committed() // also when it is closed
	for h.state.Index < committed {
		f, err := h.log.ReadFrame(h.state.Index+1, nil)
		s.check(err == nil, 6, "checkpoint plus log lack index %d: %v", h.state.Index+1, err)
		h.state = h.state.apply(f)
	}
	s.check(h.state == s.frames[h.state.Index].state, 6, "the state at index %d differs from the history", h.state.Index)
}

// maintain saves a checkpoint and completes the last trim.
func (h *simHost) maintain() error {
	body, err := json.Marshal(h.state)
	must(err)
	if err = h.log.SaveChunkedCheckpoint(h.state.Index, body, nil, checkpointfile.ChunkBytes); err == nil && h.state.Trim > h.log.Start() {
		_, err = h.log.Trim(h.state.Trim, h.state.Index+1, false)
	}
	h.done(err)
	return err
}

// done follows every change of the files by the host.
func (h *simHost) done(err error) {
	if !h.life.sick {
		must(err)
	}
	h.n.s.removed = max(h.n.s.removed, h.log.Start())
	h.w.FilesChanged()
}

// collect acknowledges what is committed, and completes barriers.
func (h *simHost) collect() {
	s := h.n.s
	committed, _ := h.w.Committed() // also when it is closed
	for ; len(h.pending) > 0 && h.pending[0].index <= committed; h.pending = h.pending[1:] {
		a := h.pending[0]
		s.check(a.index < uint64(len(s.frames)) && s.frames[a.index].sum == a.sum, 3, "index %d was acknowledged for another frame", a.index)
		s.acked = max(s.acked, a.index)
		s.count["acknowledgements"]++
	}
	h.barriers = slices.DeleteFunc(h.barriers, func(b pendingBarrier) bool {
		select {
		case <-b.done:
			if b.err == nil {
				s.count["barriers"]++
				s.check(committed >= b.acked, 11, "a barrier passed at index %d after %d was acknowledged", committed, b.acked)
			}
			return true
		default:
			return false
		}
	})
}

func (h *simHost) append(entries []storage.Entry, mixed bool) {
	add := h.w.Append
	if mixed {
		add = h.w.AppendMixed
	}
	end, err := add(entries, true)
	if err == nil {
		h.pending = append(h.pending, pendingAck{end.Index, sumOf(entries[len(entries)-1].Run.Bytes)})
	} else if !h.life.sick && !errors.Is(err, protocol.NotLeader) && !errors.Is(err, protocol.NoQuorum) {
		must(err)
	}
}

func (h *simHost) publish(size int) {
	h.append(messageEntry("k", make([]byte, size)), false)
}

func (h *simHost) barrier() {
	if b := h.w.joinBarrier(); b != nil {
		h.barriers = append(h.barriers, pendingBarrier{b, h.n.s.acked})
	}
}

// useLeader does something that a broker does, on a node that believes it leads.
func (s *sim) useLeader() {
	var hosts []*simHost
	for _, n := range s.nodes {
		if n.host.w != nil && n.image == nil {
			hosts = append(hosts, &n.host)
		}
	}
	if len(hosts) == 0 {
		return
	}
	h := hosts[s.rng.IntN(len(hosts))]
	switch x := s.rng.IntN(100); {
	case x < 70:
		var entries []storage.Entry
		for range 1 + s.rng.IntN(3) {
			var value []byte
			if size := s.rng.IntN(500); size == 0 {
				value = make([]byte, inlineBytes)
			} else if size > 50 {
				value = make([]byte, size)
			}
			entries = append(entries, messageEntry(fmt.Sprint("k", s.rng.IntN(12)), value)...)
		}
		h.append(entries, false)
	case x < 80:
		h.barrier()
	case x < 83:
		h.done(h.log.Seal())
	case x < 86:
		h.append(control(controlTrim, binary.BigEndian.AppendUint64(nil, s.rng.Uint64N(h.log.Visible().Offset+1))), true)
	case x < 92:
		h.catchUp()
		_ = h.maintain() // it has checked the error
	case x < 95:
		h.catchUp()
		if h.maintain() == nil {
			report, err := h.log.Compact(context.Background(), storage.CompactOptions{Pin: h.state.Index + 1, DeleteRetention: 1, MapBytes: 4 << 10})
			s.count["compacted segments"] += int(report.Rewritten)
			h.done(err)
		}
	case x < 97:
		s.pursue()
	default:
		s.checkClosedWriters()
	}
}

func (s *sim) checkClosedWriters() {
	for _, w := range s.closed {
		_, err := w.AppendMixed(control(protocol.ControlNoop, nil), true)
		s.check(errors.Is(err, protocol.NotLeader), 4, "the Writer of term %d answered %v after it was closed", w.Term(), err)
	}
}

// checkSent looks at a message as it leaves.
func (s *sim) checkSent(n *simNode, head []byte) {
	m, _, err := decodeMessage(head)
	must(err)
	candidate := m.to
	if m.kind == kindVote {
		candidate = m.from
	} else if m.kind != kindVoteReply || m.flags&flagReject != 0 {
		return
	}
	key := [2]uint64{m.from, uint64(m.term)}
	s.check(s.votes[key] == 0 || s.votes[key] == candidate, 1, "replica %d voted for %d and %d in term %d", m.from, s.votes[key], candidate, m.term)
	s.votes[key] = candidate
}

// checkStart looks at a replica that was just opened.
func (s *sim) checkStart(n *simNode) {
	if n.damaged {
		return
	}
	g := n.g
	s.check(g.failure == nil && g.log.Damaged() == 0, 5, "replica %d after a restart: %v", g.self, g.failure)
	for key := range s.votes {
		s.check(key[0] != g.self || key[1] <= uint64(g.state.Term), 1, "replica %d voted in term %d and restarts in %d", g.self, key[1], g.state.Term)
	}
	var records []uint64
	must(g.log.Replay(g.state.Members.Index, func(f protocol.Frame) error {
		if f.Opcode() == protocol.ControlConf {
			records = append(records, f.Index())
		}
		return nil
	}))
	s.check(slices.EqualFunc(records, g.changes, func(index uint64, c membership) bool { return index == c.Index }), 12,
		"replica %d has CONF records %v and knows of %v", g.self, records, g.changes)
}

// durableState returns the last state of the node's replica that is certain to survive a power cut.
func (n *simNode) durableState() (state savedState) {
	log := n.node.state.log
	f, err := log.ReadFrame(log.Durable().Index, nil)
	if !errors.Is(err, storage.ErrNoFrame) {
		must(err)
		must(json.Unmarshal(f.Body(), &state))
	}
	return state
}

// checkNode looks at a replica after it ran.
func (s *sim) checkNode(n *simNode) {
	g := n.g
	if n.damaged && g.failure != nil {
		return
	}
	s.check(g.failure == nil || n.sick && !errors.Is(g.failure, ErrDamaged), 5, "replica %d failed: %v", g.self, g.failure)
	if l := g.lead; l != nil {
		s.check(s.leaders[l.term] == 0 || s.leaders[l.term] == g.self, 1, "replicas %d and %d lead term %d", s.leaders[l.term], g.self, l.term)
		s.check(s.leaders[l.term] != 0 || n.durableState().Term == l.term, 1, "replica %d leads term %d before that is durable", g.self, l.term)
		s.leaders[l.term] = g.self
	} else if g.active() {
		s.check(g.log.Written().Index == g.last, 4, "follower %d has written %d, Raft has %d", g.self, g.log.Written().Index, g.last)
	}
	s.check(len(g.changes) <= 1 || !g.active(), 12, "replica %d has %d CONF records that are not applied", g.self, len(g.changes))
	s.check(g.log.Start() >= n.start && g.log.Start() <= s.removed, 7, "replica %d starts at %d, before at %d, leaders at most at %d", g.self, g.log.Start(), n.start, s.removed)
	n.start = g.log.Start()
	if g.cfg.OnCommit != nil {
		s.check(g.Applicable() >= n.applicable && g.Applicable() <= g.log.Durable().Index, 3, "replica %d can apply up to %d, before up to %d", g.self, g.Applicable(), n.applicable)
		n.applicable = g.Applicable()
	}
	reader := g.log.FrameReader()
	defer reader.Close()
	for n.seen = max(n.seen, g.replica.First()-1); n.seen < g.replica.Committed(); n.seen++ {
		f, err := reader.Read(n.seen + 1)
		must(err)
		s.check(f.Term() == g.replica.TermAt(f.Index()), 2, "replica %d has the wrong term for index %d", g.self, f.Index())
		s.checkCommitted(g, f)
	}
	if n.host.w != nil {
		n.host.collect()
	}
}

// checkCommitted compares a committed frame with the history, or adds it.
func (s *sim) checkCommitted(g *Group, f protocol.Frame) {
	index := f.Index()
	if index < uint64(len(s.frames)) {
		s.check(s.frames[index].sum == sumOf(f), 2, "replica %d has committed another frame at index %d", g.self, index)
		return
	}
	s.check(index == uint64(len(s.frames)), 3, "index %d is committed before %d", index, len(s.frames))
	c := committedFrame{sum: sumOf(f), term: f.Term(), offset: f.Header().Offset(), state: s.frames[index-1].state.apply(f)}
	for it := protocol.Records(f); f.Opcode() == 0 && it.Next(); {
		c.key, c.tombstone = string(it.Record.Key), it.Record.Value == nil
	}
	s.frames = append(s.frames, c)
	holders := 0
	for _, n := range s.nodes {
		if n.g != nil && n.g.log != nil && n.g.log.Durable().Index >= index && n.g.replica.TermAt(index) == f.Term() {
			holders++
		}
	}
	s.check(s.moved || holders > len(s.want.Voters)/2, 3, "index %d is committed, but durable on %d replicas", index, holders)
}

// checkContents reads all that a replica keeps: each key must have its last committed value, or none after a tombstone.
func (s *sim) checkContents(n *simNode) {
	g, last := n.g, map[string]uint64{}
	reader := g.log.FrameReader()
	defer reader.Close()
	end := min(g.replica.Committed(), uint64(len(s.frames)-1))
	for index := end; index > 0 && s.frames[index].offset >= g.log.Start(); index-- {
		want := s.frames[index]
		if want.key == "" {
			continue
		}
		f, err := reader.Read(index)
		present := err == nil && f.Live() > 0
		if !errors.Is(err, storage.ErrNoFrame) {
			must(err)
		}
		s.check(!present || sumOf(f) == want.sum, 2, "replica %d has another frame at index %d", g.self, index)
		switch newer, superseded := last[want.key]; {
		case !superseded && present:
			last[want.key] = index
		case !superseded:
			s.check(want.tombstone, 3, "replica %d has lost index %d, the last value of its key", g.self, index)
			last[want.key] = 0
		default:
			s.check(newer != 0 || !present || want.tombstone, 3, "replica %d has the deleted value at index %d without its tombstone", g.self, index)
		}
	}
}

// checkEnd looks at the members after the recovery.
func (s *sim) checkEnd() {
	leader := s.leader()
	s.check(leader.g.applied >= s.acked && leader.g.applied+1 == uint64(len(s.frames)), 3, "the log ends at %d, after %d was committed", leader.g.applied, len(s.frames)-1)
	s.checkClosedWriters()
	for _, r := range s.want.Voters {
		n := s.nodes[r.Node-1]
		s.checkContents(n)
		s.check(n.g.log.Start() == leader.g.log.Start(), 7, "replica %d starts at %d, the leader at %d", r.ID, n.g.log.Start(), leader.g.log.Start())
	}
}

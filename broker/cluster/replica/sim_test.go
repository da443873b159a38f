package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// sim runs one group on real nodes and real storage, on a single goroutine. It takes the place of the workers, the
// ticker, the flush workers and the transport, and a seed decides what happens next.
type sim struct {
	rng     *rand.Rand
	omitted rule
	nodes   []*simNode // node i+1; the last one starts without a replica
	packets []*packet
	now     time.Duration
	inJob   bool
	calm    bool // no more faults
	cut     map[[2]meta.NodeID]bool

	want   membership // what the operator asks for
	nextID uint64
	moved  bool // the membership was ever changed

	model
	count   map[string]int // what happened, to show that the runs are not trivial
	changed []string       // the file of every write and removal
}

// simNode is a machine. Everything but its disk is replaced by a power cut.
type simNode struct {
	s       *sim
	id      meta.NodeID
	mem     *vfs.Mem
	replica uint64 // id of the replica that it should run; 0 = none
	members []meta.Replica

	// set by scripts
	configure func(*GroupConfig) // before the replica starts
	diskFault func(vfs.Op) error
	leadFault error // returned by Lead
	damaged   bool  // the script damages its files, so its replica may fail

	*simLife
	applicable, start uint64 // highest seen
}

// simLife is a node from one start to the next power cut.
type simLife struct {
	store *storage.Store
	node  *Node
	g     *Group
	jobs  []func()
	full  bool     // writes fail
	sick  bool     // they did in this life
	fuse  int      // flushes until the power fails in the middle of a step; 0 = never
	image *vfs.Mem // what the disk held then
	host  simHost
	seen  uint64 // committed frames up to here were compared with the model
}

// packet is a message. Its file range is read only when it leaves, which can be after a truncation.
type packet struct {
	from, to meta.NodeID
	m        peer.Message
}

// violation is a broken invariant.
type violation string

func (s *sim) check(ok bool, invariant int, format string, args ...any) {
	if !ok {
		panic(violation(fmt.Sprintf("invariant %d: %s", invariant, fmt.Sprintf(format, args...))))
	}
}

func must(err error) {
	if err != nil {
		panic(violation("unexpected error: " + err.Error()))
	}
}

var simGroup = meta.PartitionID{Topic: 1}

func newSim(seed uint64, size int, omitted rule) *sim {
	s := &sim{rng: rand.New(rand.NewPCG(seed, 19)), omitted: omitted, cut: map[[2]meta.NodeID]bool{}, count: map[string]int{}, nextID: 100}
	s.model.init()
	for i := range size {
		s.want.Voters = append(s.want.Voters, meta.Replica{ID: uint64(11 + i), Node: meta.NodeID(i + 1)})
	}
	for i := range size + 1 {
		n := &simNode{s: s, id: meta.NodeID(i + 1), mem: vfs.NewMem()}
		if i < size {
			n.replica, n.members = s.want.Voters[i].ID, s.want.Voters
		}
		s.nodes = append(s.nodes, n)
	}
	return s
}

func (s *sim) boot() {
	for _, n := range s.nodes {
		n.boot()
	}
	for _, n := range s.nodes {
		n.detect()
	}
}

// close ends the goroutines of the stores.
func (s *sim) close() {
	for _, n := range s.nodes {
		if n.simLife != nil && n.store != nil {
			_ = n.store.Close() // its logs are open
		}
	}
}

func (n *simNode) boot() {
	s, life, mem := n.s, &simLife{}, n.mem
	n.simLife = life
	skew := s.rng.Int64N(int64(time.Second))
	life.host = simHost{n: n, life: life}
	mem.OnSync(func(_, _ string) {
		if life.fuse--; life.fuse == 0 {
			life.image = mem.Crash(s.rng)
		}
	})
	disk := vfs.Fault(mem, func(op vfs.Op) error {
		if op.Kind == vfs.OpRemove || op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev {
			s.changed = append(s.changed, op.Name)
		}
		if (op.Kind == vfs.OpWritev || op.Kind == vfs.OpCreate) && life.full {
			return syscall.ENOSPC
		}
		if n.diskFault != nil {
			return n.diskFault(op)
		}
		return nil
	})
	var err error
	life.store, err = storage.OpenStore(disk, storage.StoreOptions{Now: func() int64 { return 1e18 + int64(s.now) + skew },
		WriteBehindInterval: time.Hour, ParallelSyncs: -1, JournalBytes: -1})
	must(err)
	life.node, err = newNode(Config{Store: life.store, Self: n.id, Transport: &life.host})
	must(err)
	life.node.omitted = s.omitted
	life.node.spawn = func(job func()) { life.jobs = append(life.jobs, job) }
	n.startReplica()
}

func (n *simNode) startReplica() {
	if n.replica == 0 {
		return
	}
	cfg := GroupConfig{ID: simGroup, Dir: "p", Log: storage.LogOptions{SegmentBytes: 4 << 10}, Self: n.replica, Members: n.members, Host: &n.host}
	if len(n.s.nodes)%4 == 0 && n.id%2 == 0 {
		cfg.OnCommit = func(uint64) {}
	}
	if n.configure != nil {
		n.configure(&cfg)
	}
	var err error
	n.g, err = n.node.Start(cfg)
	must(err)
	n.seen = 0
	n.s.checkStart(n)
}

// stopReplica is Group.Stop, with the simulator as the worker.
func (n *simNode) stopReplica() {
	if n.g == nil {
		return
	}
	n.full, n.fuse = false, 0
	n.g.signal(eventStop)
	for !n.g.finished {
		n.run()
		n.runJob(false)
	}
	err := n.g.Stop()
	if !n.sick {
		must(err)
	}
	n.g = nil
}

// powerCut restarts the node from what its disk holds.
func (n *simNode) powerCut() {
	n.s.count["power cuts"]++
	if n.image == nil {
		n.image = n.mem.Crash(n.s.rng)
	}
	n.fuse = 0
	_ = n.store.Close() // its logs are open
	n.mem = n.image
	n.boot()
	for _, other := range n.s.nodes {
		if other != n {
			other.node.PeerChanged(n.id, false)
		}
	}
}

// detect brings the node's view of its peers up to date.
func (n *simNode) detect() {
	for _, other := range n.s.nodes {
		if up := n.s.linked(n.id, other.id); other != n && up != n.node.reachable(other.id) {
			n.node.PeerChanged(other.id, up)
		}
	}
}

func (s *sim) linked(a, b meta.NodeID) bool {
	return !s.cut[[2]meta.NodeID{a, b}] && !s.cut[[2]meta.NodeID{b, a}]
}

// run is one turn of a worker.
func (n *simNode) run() bool {
	if n.node.queue.head == nil {
		return false
	}
	g, snapshots := n.node.queue.pop(), n.node.snapshots.Load()
	unproposed := g.lead != nil && g.log.Written().Index > g.last || g.retiring != nil && g.log.Written().Index > g.last
	g.run()
	if n.image == nil && g == n.g {
		if n.node.snapshots.Load() > snapshots {
			n.s.count["snapshots"]++
			n.start = 0 // the leader may not have completed the last trim yet
		}
		if unproposed && g.lead == nil && g.retiring == nil {
			n.s.count["step-downs with unproposed frames"]++
		}
		n.s.checkNode(n)
	}
	return true
}

// runJob runs Lead, Resign or a copy. With interleave, other steps happen while a copy waits for the leader.
func (n *simNode) runJob(interleave bool) bool {
	if len(n.jobs) == 0 || n.s.inJob {
		return false
	}
	job := n.jobs[0]
	n.jobs, n.host.interleave = n.jobs[1:], interleave
	n.s.inJob = true
	job()
	n.s.inJob = false
	return true
}

func (n *simNode) flushLog() {
	if n.g != nil && n.g.log != nil && n.g.log.Durable() != n.g.log.Written() {
		err := n.g.log.Sync(context.Background())
		if !n.sick {
			must(err)
		}
		n.g.poll()
	}
}

func (n *simNode) flushState() {
	err := n.node.state.sync()
	if !n.sick {
		must(err)
	}
	n.node.state.flushed(storage.End{})
}

// Send implements Transport.
func (h *simHost) Send(to meta.NodeID, _ peer.Lane, _ peer.Op, m peer.Message) bool {
	s := h.n.s
	if h.life.image != nil || !h.life.node.reachable(to) {
		if m.Done != nil {
			m.Done()
		}
		return false
	}
	m.Head = slices.Clone(m.Head)
	s.checkSent(h.n, m.Head)
	s.packets = append(s.packets, &packet{from: h.n.id, to: to, m: m})
	return true
}

// Call implements Transport.
func (h *simHost) Call(ctx context.Context, to meta.NodeID, _ peer.Op, request []byte) ([]byte, error) {
	s := h.n.s
	for i := s.rng.IntN(12); h.interleave && i > 0; i-- {
		s.step()
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if to == 0 || !s.linked(h.n.id, to) || s.nodes[to-1].image != nil || !s.calm && s.rng.IntN(15) == 0 {
		return nil, peer.ErrLost
	}
	return s.nodes[to-1].node.ServeFiles(ctx, h.n.id, request)
}

// deliver takes the packet at i off the network, or a copy of it.
func (s *sim) deliver(i int, keep, lose bool) {
	p := s.packets[i]
	if m := &p.m; m.File != nil {
		m.Body = make([]byte, m.Size)
		if _, err := m.File.ReadAt(m.Body, m.Pos); err != nil {
			lose, keep = true, false
		}
		m.Done()
		m.File = nil
		s.count["file ranges"]++
	}
	if !keep {
		s.packets = slices.Delete(s.packets, i, i+1)
	}
	if !lose && !s.cut[[2]meta.NodeID{p.from, p.to}] {
		s.nodes[p.to-1].node.Receive(p.from, p.m.Head, p.m.Body)
	}
}

// step does one thing, chosen by the seed.
func (s *sim) step() {
	n := s.nodes[s.rng.IntN(len(s.nodes))]
	s.now += time.Millisecond
	switch x := s.rng.IntN(1000); {
	case n.image != nil:
	case x < 330:
		for i := 0; i < len(s.nodes) && (n.image != nil || !n.run()); i++ {
			n = s.nodes[int(n.id)%len(s.nodes)]
		}
	case x < 580:
		for i := 0; i < 2 && len(s.packets) > 0; i++ {
			s.deliver(s.rng.IntN(min(len(s.packets), 3)), s.rng.IntN(40) == 0, s.rng.IntN(40) == 0)
		}
	case x < 680:
		n.flushLog()
	case x < 740:
		n.flushState()
	case x < 810:
		n.node.tick()
	case x < 860:
		n.runJob(true)
	case x < 880:
		n.detect()
	case x < 990:
		s.useLeader()
	default:
		s.fault(n)
	}
	for _, n := range s.nodes {
		if n.image != nil && !s.inJob {
			n.powerCut()
		}
	}
}

func (s *sim) fault(n *simNode) {
	if leader := s.leader(); leader != nil && s.rng.IntN(2) == 0 {
		n = leader
	}
	other := s.nodes[s.rng.IntN(len(s.nodes))]
	switch x := s.rng.IntN(100); {
	case x < 12:
		for _, other := range s.nodes {
			s.cut[[2]meta.NodeID{n.id, other.id}], s.cut[[2]meta.NodeID{other.id, n.id}] = true, true
		}
	case x < 18:
		s.cut[[2]meta.NodeID{other.id, n.id}] = true
	case x < 45:
		clear(s.cut)
		for _, n := range s.nodes {
			n.full = false
		}
	case x < 50:
		n.full, n.sick = true, true
	case x < 60:
		n.fuse = 1 + s.rng.IntN(6)
	case x < 70:
		if g := n.g; g != nil {
			s.count["transfers"]++
			g.post(func() { _ = g.beginTransfer(0, g.state.Members.Voters, nil) }) // it may not lead
		}
	case s.inJob:
	case x < 78:
		n.powerCut()
	case x < 81:
		for _, n := range s.nodes {
			n.image = n.mem.Crash(s.rng)
		}
	case x < 85:
		n.stopReplica()
		if n.sick {
			n.powerCut()
		} else {
			n.startReplica()
		}
	default:
		s.reconfigure()
	}
}

// leader returns the node that leads the highest term, or nil.
func (s *sim) leader() (best *simNode) {
	for _, n := range s.nodes {
		if n.g != nil && n.g.lead != nil && n.image == nil && (best == nil || n.g.lead.term > best.g.lead.term) {
			best = n
		}
	}
	return best
}

// converged reports whether the leader has committed the wanted membership.
func (s *sim) converged(leader *simNode) bool {
	byID := func(a, b meta.Replica) int { return cmp.Compare(a.ID, b.ID) }
	m := leader.g.state.Members
	return leader.g.established() && len(leader.g.changes) == 0 && len(m.Learners) == 0 &&
		slices.Equal(slices.SortedFunc(slices.Values(m.Voters), byID), slices.SortedFunc(slices.Values(s.want.Voters), byID))
}

// reconfigure pursues the wanted membership, or chooses the next: a replica moves, or is wiped and replaced in place.
func (s *sim) reconfigure() {
	leader := s.leader()
	if leader == nil {
		return
	}
	if s.converged(leader) {
		if s.calm {
			return
		}
		old := s.want.Voters[s.rng.IntN(len(s.want.Voters))]
		to := s.nodes[slices.IndexFunc(s.nodes, func(n *simNode) bool { return !s.want.on(n.id) })]
		if len(s.want.Voters) > 1 && s.rng.IntN(3) == 0 {
			to = s.nodes[old.Node-1]
		}
		s.nextID++
		s.count["membership changes"]++
		s.want = s.want.without(old)
		s.want.Voters, s.moved = append(s.want.Voters, meta.Replica{ID: s.nextID, Node: to.id}), true
		to.stopReplica()
		to.replica, to.members, to.applicable, to.start = s.nextID, nil, 0, 0
		if to.sick {
			to.powerCut()
		} else {
			to.startReplica()
		}
	}
	s.pursue()
}

// pursue asks the leader for the wanted membership, unless it works on it already.
func (s *sim) pursue() {
	if leader := s.leader(); leader != nil && leader.g.lead.goal == nil && !s.converged(leader) {
		g := leader.g
		g.post(func() { g.setGoal(context.Background(), s.want, make(chan error, 1)) })
	}
}

// drain runs everything that can run without time passing. hold keeps packets back.
func (s *sim) drain(hold func(*packet, message) bool) {
	for turn, busy := 0, true; busy; turn++ {
		s.check(turn < 1000, 13, "the group does not come to rest")
		busy = false
		for _, n := range s.nodes {
			n.flushLog()
			n.flushState()
			busy = n.run() || busy
			busy = n.runJob(false) || busy
		}
		for i := 0; i < len(s.packets); {
			if m, _, _ := decodeMessage(s.packets[i].m.Head); hold != nil && hold(s.packets[i], m) {
				i++
				continue
			}
			s.deliver(i, false, false)
			busy = true
		}
	}
}

// pass lets ticks pass on all nodes.
func (s *sim) pass(ticks int, hold func(*packet, message) bool) {
	for range ticks {
		for _, n := range s.nodes {
			n.detect()
			n.node.tick()
		}
		s.drain(hold)
	}
}

// recover ends the faults and waits until every member has everything and the group is quiet.
func (s *sim) recover() {
	s.calm = true
	clear(s.cut)
	for _, n := range s.nodes {
		n.full, n.fuse = false, 0
		if n.g != nil && n.g.failure != nil || n.sick {
			n.powerCut()
		}
	}
	var why error
	for range 5 * quietTicks {
		s.pursue()
		s.pass(1, nil)
		if why = s.unsettled(); why == nil {
			s.checkEnd()
			return
		}
	}
	for _, n := range s.nodes {
		if n.g != nil {
			why = fmt.Errorf("%w\n%+v", why, n.g.Status())
		}
	}
	s.check(false, 13, "%v", why)
}

func (s *sim) unsettled() error {
	leader := s.leader()
	if leader == nil || !leader.g.lead.serving || !s.converged(leader) {
		return errors.New("no leader serves the wanted membership")
	}
	for _, r := range s.want.Voters {
		g := s.nodes[r.Node-1].g
		switch {
		case g.applied != leader.g.last:
			return fmt.Errorf("replica %d has not caught up", r.ID)
		case !g.timing.quiet:
			return fmt.Errorf("replica %d is not quiet", r.ID)
		case g != leader.g && (g.files.mirrored != filesVersion{leader.g.lead.term, leader.g.lead.filesVersion} || g.files.retryIndex != 0):
			return fmt.Errorf("replica %d has not copied the leader's files", r.ID)
		}
	}
	return nil
}

func (*simHost) Flush() {}

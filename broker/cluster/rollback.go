package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol/nodeop"
	"github.com/millrace-mq/millrace/storage/sealed"
)

// A data directory that was restored from an older copy looks intact, but its replicas have forgotten votes and
// acknowledged messages. Only other nodes can detect that. Each node therefore counts its starts (runs) and its
// progress in the sealed file RUNS, and sends the count to the others as a stamp. They present the last stamp whenever
// they connect, before any other message. A node whose file does not have that stamp has been rolled back.
const (
	runsFile    = "raft/RUNS"
	runsKind    = "runs"
	runsVersion = 1
	maxRuns     = 64 // the oldest is forgotten
)

// stamp is a point in the life of a data directory.
type stamp struct {
	Run  uint64 `json:"run"`  // rises at each start
	ID   uint64 `json:"id"`   // random, so that the runs of two copies differ
	Tick uint64 `json:"tick"` // rises when replicas have stored something
}

// follows reports whether s is later than old, or old is the zero value.
func (s stamp) follows(old stamp) bool {
	return s.Run > old.Run || s.Run == old.Run && s.ID == old.ID && s.Tick > old.Tick
}

// distrust records that any replica on this node may have forgotten frames or votes, after a rollback or the loss of
// the Raft state. That includes replicas of which nothing is stored here. The record is kept until every replica that
// the current metadata gives the node is marked as damaged, so that each is rebuilt.
type distrust struct {
	Why     string `json:"why"`
	Replica uint64 `json:"replica"` // the node's highest id in the metadata group that is covered
}

// history is the content of RUNS.
type history struct {
	Cluster  uint64                `json:"cluster"` // the id between nodes, so that a recovery starts afresh
	Node     meta.NodeID           `json:"node"`
	Runs     []stamp               `json:"runs"`            // the end of each, oldest first
	Seen     map[meta.NodeID]stamp `json:"seen,omitempty"`  // the last stamps of other nodes
	Peers    []string              `json:"peers,omitempty"` // their addresses, for when the metadata is lost
	Distrust *distrust             `json:"distrust,omitempty"`
}

// contradicts reports whether the stamp s, which another node presented, is missing from the history. That proves a
// rollback. A stamp from before the oldest remembered run proves nothing.
func (h *history) contradicts(s stamp) bool {
	return s.Run >= h.Runs[0].Run && !slices.ContainsFunc(h.Runs, func(r stamp) bool { return r.Run == s.Run && r.ID == s.ID && r.Tick >= s.Tick })
}

// begin adds a run for this start of the node, numbered after the last one, and forgets the oldest run beyond maxRuns.
// id is random, so that two copies of a directory get different runs.
func (h *history) begin(id uint64) {
	next := stamp{Run: 1, ID: id}
	if n := len(h.Runs); n > 0 {
		next.Run = h.Runs[n-1].Run + 1
	}
	h.Runs = append(h.Runs[max(0, len(h.Runs)-maxRuns+1):], next)
}

// restart begins a new history after a rollback was detected, so that the same rollback is not detected again. The
// current run gets a number above every stamp that other nodes hold. Using the time as a lower bound covers the nodes
// that have not presented their stamp yet.
func (h *history) restart(presented stamp, now time.Time) {
	current := h.Runs[len(h.Runs)-1]
	current.Run = max(current.Run, presented.Run, uint64(max(now.UnixMicro(), 0))) + 1
	h.Runs = []stamp{current}
}

// rollbackDetector maintains the RUNS file and compares it with the stamps that other nodes present. It is this node's
// peer.Witness.
//
// Ownership: safe for concurrent use after open.
type rollbackDetector struct {
	n       *Node
	writing sync.Mutex // held across writes of the file

	mu        sync.Mutex
	history   history
	dirty     bool
	durable   stamp                 // the newest in the file
	told      map[meta.NodeID]stamp // the stamp last sent to each node; a node is listed only after it has presented the stamp that it held
	replica   uint64                // this node's id in the metadata group
	fresh     bool                  // that id was given in this run, so no copy of the directory has used it
	informant string                // address of the node that found the rollback
}

// open reads RUNS and adds a run for this start. It begins an empty history if the file is missing or damaged, or
// belongs to another node or to the cluster before a recovery. An I/O error or a file of a newer release fails the
// start.
func (r *rollbackDetector) open() error {
	n, h := r.n, &r.history
	body, _, err := sealed.ReadEither(n.options.Disk, runsFile, runsKind, runsVersion)
	if err == nil {
		err = json.Unmarshal(body, h)
	} else if !errors.As(err, new(*sealed.Error)) && !errors.Is(err, fs.ErrNotExist) || errors.Is(err, sealed.ErrNewer) {
		// A damaged or missing file is handled below. Any other error, or a newer format, fails the start.
		return err
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		n.log.Warn("the record of this node's runs is damaged; the other nodes will treat the directory as rolled back", "error", err)
	}
	if err != nil || h.Cluster != n.bootstrap.peerID() || h.Node != n.self {
		*h = history{Cluster: n.bootstrap.peerID(), Node: n.self}
	}
	if h.Seen == nil {
		h.Seen = map[meta.NodeID]stamp{}
	}
	h.begin(rand.Uint64())
	// The new run has yet to be saved, and no other node has been told of it.
	r.dirty, r.told, r.replica = true, map[meta.NodeID]stamp{}, n.bootstrap.Replica
	return nil
}

// save writes RUNS if the history has changed, and then records the saved stamp as the one that may be sent to other
// nodes. It does not hold mu during the write, so that handshakes do not wait for the disk. After a failure the history
// stays dirty for the next call.
func (r *rollbackDetector) save() error {
	r.writing.Lock()
	defer r.writing.Unlock()
	r.mu.Lock()
	dirty, current := r.dirty, r.history.Runs[len(r.history.Runs)-1]
	var body []byte
	var err error
	r.dirty = false
	if dirty {
		body, err = json.Marshal(&r.history)
	}
	r.mu.Unlock()
	if dirty && err == nil {
		err = sealed.Write(r.n.options.Disk, runsFile, runsKind, runsVersion, body)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil {
		r.dirty = true
		return fmt.Errorf("write %s: %w", runsFile, err)
	}
	r.durable = current
	return nil
}

// keep is the loop that lets other nodes detect a later rollback of this directory. Once per election timeout it
// advances this node's stamp if replicas have stored something, saves the stamp, and sends it to the others. It runs
// one last time when the node closes, and logs only the first of a series of failures.
func (r *rollbackDetector) keep() {
	n, failing := r.n, false
	for running := true; running; {
		running = concurrent.Sleep(n.life, n.options.ElectionTimeout) == nil
		r.advance(n.raft.TakeProgress(), n.peers())
		err := r.save()
		if err != nil && !failing {
			n.log.Warn("cannot record this node's progress, so a rollback to this time would go unnoticed", "error", err)
		}
		failing = err != nil
		n.attempted(health.Progress, err)
		r.announce()
	}
}

// advance raises the current stamp if replicas have stored something. When the addresses of the other members have
// changed, it also records them, and forgets the stamps of nodes that have left.
func (r *rollbackDetector) advance(progressed bool, nodes []meta.Node) {
	r.mu.Lock()
	defer r.mu.Unlock()
	h := &r.history
	if progressed {
		h.Runs[len(h.Runs)-1].Tick++
		r.dirty = true
	}
	var addrs []string
	for _, node := range nodes {
		if node.ID != h.Node && node.Peer != "" {
			addrs = append(addrs, node.Peer)
		}
	}
	if len(addrs) == 0 || slices.Equal(addrs, h.Peers) {
		return
	}
	h.Peers, r.dirty = addrs, true
	gone := func(id meta.NodeID, _ stamp) bool {
		return !slices.ContainsFunc(nodes, func(node meta.Node) bool { return node.ID == id })
	}
	maps.DeleteFunc(h.Seen, gone)
}

// announce sends the newest stamp to the nodes that do not have it. Only a stamp that is on disk is sent, or a crash
// would look like a rollback.
func (r *rollbackDetector) announce() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for node, told := range r.told {
		if told == r.durable {
			continue
		}
		if body, err := json.Marshal(r.durable); err == nil && r.n.net.Send(node, peer.Control, nodeop.Stamp, peer.Message{Body: body}) {
			r.told[node] = r.durable
		}
	}
}

// receive remembers another node's newest stamp, to present it when this node next connects to that one.
func (r *rollbackDetector) receive(from meta.NodeID, _, body []byte) {
	var s stamp
	r.mu.Lock()
	defer r.mu.Unlock()
	if json.Unmarshal(body, &s) == nil && s.follows(r.history.Seen[from]) {
		r.history.Seen[from], r.dirty = s, true
	}
}

// Seen implements peer.Witness. It returns the last stamp that a node has sent to this one, or nil. The handshake
// presents the stamp to that node, which can then tell whether its directory was rolled back.
func (r *rollbackDetector) Seen(node meta.NodeID) json.RawMessage {
	r.mu.Lock()
	defer r.mu.Unlock()
	s, ok := r.history.Seen[node]
	if body, err := json.Marshal(s); ok && err == nil {
		return body
	}
	return nil
}

// Presented implements peer.Witness. It suspends all replicas if the stamp that another node remembers shows a
// rollback. It accepts that from a node that it does not know, which may have joined after the copy was made, but not
// from a removed member.
func (r *rollbackDetector) Presented(from meta.NodeID, addr string, seen json.RawMessage) {
	if slices.Contains(r.n.knownMembers().Removed, from) {
		return
	}
	var s stamp
	r.mu.Lock()
	defer r.mu.Unlock()
	if json.Unmarshal(seen, &s) == nil && r.history.contradicts(s) {
		r.informant = addr // this address is asked for a new replica of the metadata
		r.suspend(fmt.Sprintf("the data directory was put back from an older copy: node %s has seen it in a later state", from), s)
	}
	// From now on, announce sends this node's stamps to the sender. Unknown senders are accepted too, so the map is
	// bounded.
	if _, known := r.told[from]; known || len(r.told) < 4*meta.MaxNodes {
		r.told[from] = stamp{}
	}
}

// suspend stops all replicas from voting, and records a distrust so that they are rebuilt. The distrust does not cover
// a metadata replica whose ID was given during this run. The caller holds mu.
func (r *rollbackDetector) suspend(why string, presented stamp) {
	r.n.raft.Suspend(why)
	r.history.restart(presented, time.Now())
	r.history.Distrust, r.dirty = &distrust{Why: why, Replica: r.replica - bit.Of[uint64](r.fresh)}, true
	r.n.applier.wake() // it continues at once if the metadata is not covered
	r.n.log.Error("all replicas on this node stop voting until they are rebuilt", "reason", why)
}

// distrustAll suspends all replicas until they are rebuilt, unless a distrust that covers the current metadata replica
// already exists.
func (r *rollbackDetector) distrustAll(why string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if d := r.history.Distrust; d == nil || d.Replica < r.replica {
		r.suspend(why, stamp{})
	}
}

// distrusted returns the current distrust or nil, and whether it covers the replica of the metadata.
func (r *rollbackDetector) distrusted() (d *distrust, metadata bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	d = r.history.Distrust
	return d, d != nil && d.Replica >= r.replica
}

// setMetadataReplica records that the cluster has just given this node a new ID in the metadata group. An existing
// distrust does not cover that replica.
func (r *rollbackDetector) setMetadataReplica(replica uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.replica, r.fresh = replica, true
}

// trust lets this node's replicas run again, once every replica that the distrust d covers is marked for a rebuild. It
// does nothing if a newer distrust has replaced d. The change is saved later; a crash before that only repeats the
// rebuild.
func (r *rollbackDetector) trust(d *distrust) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.history.Distrust == d {
		r.history.Distrust, r.dirty = nil, true
		r.n.raft.Resume()
	}
}

// addresses returns the last known peer addresses of other nodes, beginning with the node that revealed a rollback,
// which may be empty. They are kept outside the metadata, so that a node that has lost its metadata knows whom to ask
// for a new copy.
func (r *rollbackDetector) addresses() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return append([]string{r.informant}, r.history.Peers...)
}

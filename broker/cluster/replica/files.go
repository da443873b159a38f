package replica

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
	"github.com/millrace-mq/millrace/storage"
)

const (
	maxMirrors   = 4 // groups of a node that copy the leader's checkpoint or compacted segments at a time
	maxSnapshots = 4 // groups that copy a snapshot at a time

	fileCallTimeout = 30 * time.Second
)

// filesVersion identifies a state of the leader's files.
type filesVersion struct{ term, count uint32 }

// fileState is how far a follower has copied the leader's files. Raft replicates only frames, so a follower fetches the
// leader's checkpoint and compacted segments itself, which is called mirroring. A follower whose log is too far behind
// fetches a snapshot in the same way.
type fileState struct {
	announced, mirrored filesVersion
	retryIndex          uint64 // mirror again when this is committed; 0 = not needed
	retryAt             uint64 // tick before which a failed copy is not repeated
	failures            int    // in a row
	offered             uint64 // index of the last snapshot that it began to copy
	staged              uint64 // index of the snapshot that is ready to be installed

	stagedBytes atomic.Uint64 // copied since the last snapshot was installed; read by anyone
}

// copyLimits bounds the copying of a node.
type copyLimits struct {
	mirrors, snapshots chan struct{}
	budgets            sync.Map // meta.NodeID → *sendBudget

	pacer      pacer
	throughput throughput
}

// ServeFiles answers another replica's request to list or read this replica's files, such as its checkpoint and
// compacted segments, which Raft does not replicate. The nodeop.Files request is: topic u64 | partition u32 | a request
// for storage.Replica.Serve.
func (n *Node) ServeFiles(_ context.Context, _ meta.NodeID, request []byte) ([]byte, error) {
	if len(request) < 12 {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "file request without a partition"}
	}
	g := n.Group(meta.PartitionID{Topic: binary.BigEndian.Uint64(request), Partition: binary.BigEndian.Uint32(request[8:])})
	if g == nil || g.Status().Stopped { // also before Lead: the follower may be needed for the term's first commit
		return nil, clusterapi.ErrNotLeader
	}
	return g.replica.Serve(request[12:])
}

// askFiles passes a request for storage.Replica.Serve to the replica on a node.
func (g *Group) askFiles(ctx context.Context, node meta.NodeID, request []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, fileCallTimeout)
	defer cancel()
	head := binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(nil, g.cfg.ID.Topic), g.cfg.ID.Partition)
	return g.n.cfg.Transport.Call(ctx, node, nodeop.Files, append(head, request...))
}

// copier returns the function through which storage fetches files from the replica on another node. After each reply it
// waits as long as this node's CopyRate demands. It also measures the time of each full piece, from which an adaptive
// rate detects congestion. Its calls must not overlap.
func (g *Group) copier(ctx context.Context, node meta.NodeID) func([]byte) ([]byte, error) {
	var delays delayMeter
	returned := time.Now()
	return func(request []byte) ([]byte, error) {
		reply, err := g.askFiles(ctx, node, request)
		if err != nil {
			return nil, err
		}
		if len(reply) >= permitBytes { // a listing or the end of a file would lower the delay that is taken as normal
			now := time.Now()
			g.n.copy.pacer.adapt(now, delays.add(now, now.Sub(returned))) // includes the write of the piece before
		}
		err = g.n.PaceCopy(ctx, len(reply))
		returned = time.Now()
		return reply, err
	}
}

// PaceCopy waits until bytes from another node are within the CopyRate, and counts them.
func (n *Node) PaceCopy(ctx context.Context, size int) error {
	err := n.copy.pacer.pace(ctx, size)
	if err == nil {
		n.copied.Add(uint64(size))
		n.copy.throughput.add(time.Now(), size)
	}
	return err
}

// StagedBytes returns how much this replica has copied of a snapshot that it has not installed.
func (g *Group) StagedBytes() uint64 { return g.files.stagedBytes.Load() }

// BytesAfter estimates how much a replica has to copy from this one if it holds the frames up to an index. It does no I/O.
func (g *Group) BytesAfter(index uint64) (bytes uint64) {
	if index == 0 || index+1 < g.replica.First() { // a snapshot replaces all that it has
		all, _ := g.log.Size()
		return uint64(all)
	}
	for end := g.log.Written().Index; index < end; {
		last, size := g.replica.Estimate(index+1, math.MaxInt32)
		if size == 0 {
			break
		}
		index, bytes = last, bytes+uint64(size)
	}
	return bytes
}

// lostSource reports whether a copy ended because it was cancelled or its source could not be reached.
func lostSource(err error) bool {
	return errors.Is(err, context.Canceled) || errors.Is(err, protocol.NoQuorum) || errors.Is(err, protocol.UnknownOutcome)
}

// copyWork copies files with the requests that it passes to ask.
type copyWork func(ctx context.Context, ask func([]byte) ([]byte, error)) error

// copyFrom starts a job that runs work to copy files from a node, once it gets one of slots, which limit the node's
// concurrent copies. On success it calls succeeded on the group's worker. After a failure it sets retryAt, with
// exponential backoff. If the disk has no room for both the old and the new files, the replica is marked as outdated,
// so that it is rebuilt instead.
func (g *Group) copyFrom(node meta.NodeID, slots chan struct{}, work copyWork, succeeded func()) {
	n, f := g.n, &g.files
	// The metadata group, which alone has OnCommit, gets a slot of its own, so that it does not wait for partitions.
	if g.cfg.OnCommit != nil {
		slots = make(chan struct{}, 1)
	}
	g.startJob(func(ctx context.Context) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
		case <-ctx.Done():
			return ctx.Err()
		}
		err := work(ctx, g.copier(ctx, node))
		// Losing the source, as at a change of leader, is no fault of this replica, and is not reported.
		if n.cfg.OnCopy != nil && !lostSource(err) {
			n.cfg.OnCopy(g.cfg.ID, err)
		}
		return err
	}, func(err error) {
		if err == nil {
			f.failures = 0
			succeeded()
			return
		}
		if !lostSource(err) {
			g.setOutdated(errors.Is(err, storage.ErrNoRoomForBoth) && g.cfg.OnCommit == nil)
		}
		f.retryAt = n.now.Load() + idleTicks<<min(f.failures, 5)
		if f.failures++; f.failures > 2 && !lostSource(err) { // single failures are normal: files and leaders change
			g.reportOnce(fmt.Errorf("copy files from node %s: %w", n.cfg.NodeName(node), err))
		}
	})
}

// advanceFiles starts a job that mirrors the leader's checkpoint and compacted segments, if the leader has announced a
// new version of them or an earlier mirror has to be repeated. First it clears the state of copies that are no longer
// needed.
func (g *Group) advanceFiles() {
	f := &g.files
	// The log has caught up without the staged snapshot, so that is no longer needed.
	if f.staged != 0 && f.staged <= g.applied {
		f.staged = 0
		f.stagedBytes.Store(0)
	}
	due := f.announced != f.mirrored || f.retryIndex != 0 && g.applied >= f.retryIndex
	lacksFiles := f.offered > g.last || due && g.lead == nil
	// The replica is no longer outdated if it has staged a snapshot or lacks no files. After a restart it knows what it
	// lacks only once it has a leader.
	if g.leader != 0 && (f.staged != 0 || !lacksFiles) {
		g.setOutdated(false)
	}
	g.forgetFailedCopies(due)
	follows := g.active() && g.lead == nil && g.leader != 0
	// The replica is busy while a job runs, or while a staged snapshot is not installed yet.
	busy := g.job != nil || f.staged != 0
	if !due || !follows || busy || g.n.now.Load() < f.retryAt {
		return
	}
	version := f.announced
	var retryIndex uint64
	g.copyFrom(g.nodeOf(g.leader), g.n.copy.mirrors, func(ctx context.Context, ask func([]byte) ([]byte, error)) (err error) {
		retryIndex, err = g.replica.Mirror(ctx, ask)
		return err
	}, func() { f.mirrored, f.retryIndex = version, retryIndex })
}

// forgetFailedCopies clears the count of failed copies, and tells OnCopy, once this replica no longer needs the files.
// Otherwise the last failure would be reported forever, since no successful copy would follow it.
func (g *Group) forgetFailedCopies(mirrorDue bool) {
	f := &g.files
	if f.failures == 0 || g.job != nil {
		return
	}
	follows := g.lead == nil && !g.stopping
	lacksFiles := mirrorDue || f.offered > g.applied
	if follows && lacksFiles {
		return
	}
	f.failures = 0
	if g.n.cfg.OnCopy != nil {
		g.n.cfg.OnCopy(g.cfg.ID, nil)
	}
}

// offerSnapshot handles the leader's announcement of a snapshot, which carries no data. The first announcement starts a
// job that copies the files, and nil is returned. The leader keeps repeating it, and once the files are here,
// offerSnapshot returns the snapshot for Raft to install.
func (g *Group) offerSnapshot(m *message) *pb.Snapshot {
	f := &g.files
	if m.term != g.state.Term || m.from != g.leader || m.body == nil {
		return nil
	}
	members, err := decodeMembership(m.body.b)
	if err != nil {
		g.reportOnce(fmt.Errorf("membership of a snapshot: %w", err))
		return nil
	}
	// Adopt the snapshot's membership now, before the CONF records that the snapshot covers are gone.
	if !g.adopt(members) {
		return nil
	}
	switch {
	// The log already has the snapshot's index, so Raft only has to answer that.
	case m.index <= g.applied || m.index <= g.last && g.replica.TermAt(m.index) == m.logTerm:
		return g.snapshotAt(m.index, m.logTerm) // Raft only answers that the log has it
	case g.job != nil: // a copy or another job is still running
	// The files of this snapshot have been copied.
	case f.staged == m.index:
		return g.snapshotAt(m.index, m.logTerm)
	// Start copying the files.
	case g.n.now.Load() >= f.retryAt:
		var index uint64
		f.offered, f.staged = m.index, 0
		g.copyFrom(m.node, g.n.copy.snapshots, func(_ context.Context, ask func([]byte) ([]byte, error)) (err error) {
			index, err = g.replica.Stage(func(request []byte) ([]byte, error) {
				reply, err := ask(request)
				f.stagedBytes.Add(uint64(len(reply)))
				return reply, err
			})
			return err
		}, func() {
			f.staged = index
			if g.active() && g.leader != 0 && g.lead == nil {
				g.transmit(message{kind: kindHeartbeatReply, to: g.leader, term: g.state.Term}, nil, nil) // prompts the next announcement
			}
		})
	}
	return nil
}

// restore replaces the replica's log with the snapshot that offerSnapshot has copied, once Raft has accepted it. It
// drops what referred to the old log: pending membership changes, and messages that waited for a flush. It also has the
// leader's files mirrored again, which installs the checkpoint.
func (g *Group) restore() error {
	g.files.staged = 0
	g.files.stagedBytes.Store(0)
	if err := g.replica.Restore(); err != nil {
		return err
	}
	g.n.snapshots.Add(1)
	g.first, g.last, g.changes, g.gated = g.replica.First(), g.log.Written().Index, nil, nil
	g.files.mirrored = filesVersion{} // Mirror installs the checkpoint
	if g.cfg.OnSnapshot != nil {
		g.cfg.OnSnapshot(g.cfg.ID)
	}
	return nil
}

// warm opens the segment that holds the frame at index, for a follower that needs old frames. The first read of a
// segment verifies all of it, which is too slow for a worker, so it runs as a job. Afterwards a heartbeat makes Raft
// send the frames again.
func (g *Group) warm(index uint64) {
	if g.job != nil {
		return
	}
	g.startJob(func(context.Context) error {
		section, _, err := g.replica.Range(index, index, 1)
		section.Release()
		return err
	}, func(err error) {
		if err != nil {
			g.readFailed(err)
			return
		}
		for i := 0; g.lead != nil && i < len(g.lead.followers); i++ {
			if f := &g.lead.followers[i]; f.id != g.self && f.match < g.last {
				g.sendHeartbeat(f)
			}
		}
	})
}

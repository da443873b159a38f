package replica

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"syscall"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/diskwatch"
)

// ErrDamaged marks the Status.Err of a replica that has lost frames. It must be replaced under a new id.
var ErrDamaged = errors.New("the replica is damaged")

// Host serves the partitions that this node leads. Calls for one partition alternate and may block.
type Host interface {
	// Lead gives the host the use of the log until Resign. Everything in the log is committed, apart from the replica's
	// own control records. After an error the replica gives up its leadership.
	Lead(p meta.PartitionID, log *storage.Log, w clusterapi.Writer) error
	// Resign follows every Lead, after the Writer is closed, and may come without one. When it returns, the host has stopped using the log.
	Resign(p meta.PartitionID)
}

// GroupConfig describes this node's replica of a group.
type GroupConfig struct {
	ID  meta.PartitionID
	Dir string // of the log, below the data directory; equal on all nodes
	Log storage.LogOptions

	// Self is the replica's id. If an earlier replica of the group with a lower id is stored here, it is set aside
	// until this one has caught up.
	Self uint64

	// Members are the group's first voters, equal on all of them, and count only when the replica is created. The
	// first one campaigns at once. A replica that joins an existing group has none, and waits for the leader to add it.
	// A log that already has frames must be equal on all of them, with ids from meta.Founder or meta.Founders.
	Members []meta.Replica

	Host Host

	// Reserve lets a follower store the group's messages on a full disk, in the space reserved for control records.
	Reserve bool

	// Trusted exempts the replica from Node.Suspend, because its id has never been used.
	Trusted bool

	// OnCommit, if not nil, is called on every replica when Group.Applicable has advanced. It must not block.
	OnCommit func(index uint64)

	// CheckCheckpoint, if not nil, is passed to storage.Replica.CheckCheckpoints.
	CheckCheckpoint func(body []byte) error

	// OnSnapshot, if not nil, is called after a snapshot has replaced the log. It must not block.
	OnSnapshot func(meta.PartitionID)
}

// Start opens or creates a replica and runs it. A log that is missing or has lost frames is not an error: the group
// then reports ErrDamaged in its Status and takes no part in replication.
func (n *Node) Start(cfg GroupConfig) (*Group, error) {
	if n.Group(cfg.ID) != nil {
		return nil, fmt.Errorf("replica: %s is already running", cfg.Dir)
	}
	// scheduled is set, so that nothing queues the group before the end of Start does.
	g := &Group{n: n, cfg: cfg, self: cfg.Self, stopped: make(chan struct{}), scheduled: true}
	if err := g.open(); err != nil {
		if g.log != nil {
			err = errors.Join(err, g.log.Close())
		}
		return nil, fmt.Errorf("replica: start %s: %w", cfg.Dir, err)
	}
	g.publish()
	g.mail.calls = append(g.mail.calls, g.begin)
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.closed {
		// publish may have listed it.
		n.unhealthy.set(g, false)
		return nil, errors.Join(storage.ErrClosed, g.closeLog())
	}
	n.groups[cfg.ID] = g
	n.queue.push(g)
	return g, nil
}

// open loads the replica's Raft state and log, and checks that they agree. A replica that may have lost frames or votes
// must not vote, so open then sets g.failure and returns nil: the group starts, but only reports its damage until it is
// rebuilt. An error means that Start fails.
func (g *Group) open() error {
	cfg, store := &g.cfg, g.n.cfg.Store
	// Load the saved Raft state, or start a new one.
	if err := g.n.state.syncGroup(cfg.ID); err != nil {
		return err
	}
	state, known := g.n.state.load(cfg.ID)
	switch {
	case cfg.Self == 0:
		return errors.New("the replica id is 0")
	case known && state.Self > cfg.Self:
		return fmt.Errorf("replica %d was replaced by %d", cfg.Self, state.Self)
	case known && state.Self < cfg.Self:
		next, err := g.replaceStored(state)
		if err != nil {
			return err
		}
		state, known = next, false
	case !known:
		state = savedState{Topic: cfg.ID.Topic, Partition: cfg.ID.Partition, Self: cfg.Self, Term: meta.FirstTerm(cfg.Self), Members: membership{Voters: slices.Clone(cfg.Members)}}
		if err := state.Members.check(); err != nil && len(cfg.Members) > 0 {
			return err
		}
	}
	g.state = state
	if state.Lost != "" {
		g.failure = lostError(state.Lost)
		return nil
	}
	if _, err := store.FS().Stat(cfg.Dir); known && errors.Is(err, fs.ErrNotExist) {
		// This failure is not saved, so that putting the directory back repairs the replica.
		g.failure = lostError("its directory is missing")
		return nil
	}
	// The only voter has no other copy to wait for, and recovers as much as a standalone broker would.
	replaceable := known && len(state.Members.Voters) != 1
	if replaceable && lostManifest(store.FS(), cfg.Dir) {
		g.markLost("its MANIFEST and the previous one are damaged or missing")
		return nil
	}
	// Open the log. A read failure counts as damage only if it repeats.
	replica, report, err := store.OpenReplica(cfg.Dir, cfg.Log, g.poll)
	if replaceable && unreadable(err) {
		replica, report, err = store.OpenReplica(cfg.Dir, cfg.Log, g.poll)
	}
	if replaceable && unreadable(err) {
		// This failure is not saved, because the disk may recover.
		g.failure = fmt.Errorf("%w: %w", ErrDamaged, err)
		return nil
	}
	if _, corrupt := errors.AsType[*storage.CorruptError](err); corrupt || errors.Is(err, storage.ErrNoFrame) {
		g.markLost(err.Error())
		return nil
	} else if err != nil {
		return err
	}
	g.replica, g.log = replica, replica.Log()
	replica.CheckCheckpoints(cfg.CheckCheckpoint)
	if cfg.Reserve {
		replica.UseReserve()
	}
	// Check that the log agrees with the saved state.
	if _, err := g.log.State(); err != nil {
		// This failure is not saved, because a full disk can be the cause.
		g.failure = fmt.Errorf("%w: %w", ErrDamaged, err)
		return nil
	}
	end := g.log.Written().Index
	if end < state.Commit {
		g.markLost(fmt.Sprintf("index %d was committed here, but the log ends at %d", state.Commit, end))
		return nil
	}
	if replaceable && g.lostCheckpoint(&report) {
		g.markLost(errCheckpoint.Error())
		return nil
	}
	// A log that has frames but no saved state shows that the state was lost, and with it the replica's votes. The
	// exception is a first replica that starts with a log from before its first term, as after a restore.
	if term := replica.TermAt(end); !known && (term > state.Term || end > 0 && len(state.Members.Voters) == 0) {
		g.markLost(ErrVotesLost.Error())
		return nil
	} else if term > state.Term {
		// The term was not durable, so no vote in it has left this node.
		state.Term, state.Vote, known = term, 0, false
	}
	replica.SetCommitted(state.Commit)
	g.applicable.Store(state.Commit)
	if err := g.findChanges(); errors.As(err, new(*storage.CorruptError)) {
		g.markLost(err.Error())
		return nil
	} else if err != nil {
		return err
	}
	if known {
		return nil
	}
	err = g.save(state)
	// store makes this record durable before the first frame.
	g.startIndex = g.voteIndex
	return err
}

// unreadable reports whether the device failed to read a segment. Other errors, such as wrong permissions, are no
// reason to rebuild a replica.
func unreadable(err error) bool { return diskwatch.IsReadError(err) && errors.Is(err, syscall.EIO) }

// begin is the first call that a started group runs on a worker. A replica that was found damaged only reports that.
// Any other starts Raft and tells the other members that it runs. It campaigns if it is the first in line, so that a
// new group gets a leader without waiting for a timeout.
func (g *Group) begin() {
	if g.failure != nil {
		g.n.report(fmt.Errorf("replica: %s: %w", g.cfg.Dir, g.failure))
		return
	}
	g.checkSuspended()
	if g.failure != nil {
		return
	}
	g.startRaft()
	g.sayHello()
	g.campaignIfFirst()
}

// Stop resigns, stops the group and closes its log. The data stays.
func (g *Group) Stop() error {
	g.signal(eventStop)
	<-g.stopped
	g.closeOnce.Do(func() {
		g.archive.end()
		g.examining.Lock()
		g.closeErr = g.closeLog()
		g.examining.Unlock()
		// The journal keeps the records that the log could not write. Until a restart has replayed them, the directory
		// can be neither opened nor replaced.
		if errors.Is(g.closeErr, storage.ErrFailed) {
			g.n.cfg.OnFail(fmt.Errorf("replica %s: %w", g.cfg.Dir, g.closeErr))
		}
		g.n.unhealthy.set(g, false)
		g.n.mu.Lock()
		defer g.n.mu.Unlock()
		delete(g.n.groups, g.cfg.ID)
	})
	return g.closeErr
}

// TryStop starts Stop in the background, and reports whether it has ended. Only the first call waits, for at most an
// election timeout. Stop cannot end while a blocked read holds a lock of the partition.
func (g *Group) TryStop() bool {
	g.tryStopOnce.Do(func() {
		ctx, cancel := context.WithTimeout(context.Background(), g.n.cfg.ElectionTimeout)
		g.n.spawn(func() {
			defer cancel()
			_ = g.Stop() // a later call returns the error too
		})
		<-ctx.Done()
	})
	return g.n.Group(g.cfg.ID) != g
}

func (g *Group) closeLog() error {
	if g.log == nil {
		return nil
	}
	return g.log.Close()
}

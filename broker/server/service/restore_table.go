package service

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// This file runs the restores that clients have begun on this node. A restore takes longer than a request may,
// so each has a goroutine, which requests feed and observe.

const (
	// maxRunning is how many restores a node runs at a time.
	maxRunning = 4
	// life is how long a restore lasts without a request.
	life = time.Minute
)

var errEnded = &protocol.Error{Code: protocol.BadRequest, Hint: "run it again",
	Detail: "the restore has ended without creating the topic, because a node stopped, the connection moved to another node, or the command stalled for a minute"}

// RestoreTable has a node's restores.
//
// Ownership: safe for concurrent use.
type RestoreTable struct {
	broker  *broker.Broker
	life    context.Context
	workers *sync.WaitGroup

	mu      sync.Mutex
	running map[uint64]*job
}

// NewRestoreTable returns a table whose restores run in workers and end with ctx.
func NewRestoreTable(ctx context.Context, b *broker.Broker, workers *sync.WaitGroup) *RestoreTable {
	return &RestoreTable{broker: b, life: ctx, workers: workers, running: map[uint64]*job{}}
}

type job struct {
	clusterapi.Restore
	upload *upload
	life   context.Context
	end    context.CancelFunc
	expiry *time.Timer
	turn   chan struct{} // capacity 1: held by a commit, and by the release

	prepared atomic.Pointer[clusterapi.PreparedRestore]
	failure  atomic.Pointer[protocol.Error]
}

// Begin serves RESTORE_BEGIN: it starts the restore of the topic name in the background, and returns its ID. The client
// then uploads the backup file with RESTORE_STEP. A restore that gets no request for a minute is abandoned.
func (t *RestoreTable) Begin(ctx context.Context, name string, m *adminwire.RestoreBegin) (*adminwire.RestoreID, error) {
	j := &job{Restore: clusterapi.Restore{RestoreBegin: *m, Name: name, ID: rand.Uint64() | 1}, turn: make(chan struct{}, 1)}
	if err := t.broker.CheckRestore(ctx, &j.Restore); err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.running) >= maxRunning {
		return nil, &protocol.Error{Code: protocol.Quota, Detail: "restores in progress", Actual: maxRunning + 1, Limit: maxRunning, Setting: "restores",
			Hint: "wait for one to end; one that was killed ends after a minute"}
	}
	j.life, j.end = context.WithCancel(t.life)
	j.expiry, j.upload = time.AfterFunc(life, j.end), newUpload(j.life)
	j.File = j.upload
	t.running[j.ID] = j
	t.workers.Go(func() { t.run(j) })
	return &adminwire.RestoreID{Restore: j.ID}, nil
}

// run prepares a restore in the background, and keeps the result or the error for the client's polls. When the restore
// ends or is abandoned, it releases what was prepared and forgets the restore.
func (t *RestoreTable) run(j *job) {
	prepared, err := t.broker.PrepareRestore(j.life, &j.Restore)
	if err != nil {
		failure := *code.Of(err)
		failure.Detail = fmt.Sprintf("%.2000s", failure.Detail) // it can quote the backup file, and must fit in a reply
		j.failure.Store(&failure)
	}
	j.prepared.Store(prepared)
	<-j.life.Done()
	j.turn <- struct{}{}
	if prepared != nil {
		prepared.Release()
	}
	<-j.turn
	t.mu.Lock()
	defer t.mu.Unlock()
	j.expiry.Stop()
	delete(t.running, j.ID)
}

// renew returns the running restore with that topic name and id, or nil. It also restarts the timer that abandons a
// restore whose client has gone silent.
func (t *RestoreTable) renew(name string, id uint64) *job {
	t.mu.Lock()
	defer t.mu.Unlock()
	j := t.running[id]
	if j == nil || j.Name != name {
		return nil
	}
	j.expiry.Reset(life)
	return j
}

// Step serves RESTORE_STEP, with which a client uploads the next chunk of a running restore, cancels it, or asks for
// its progress. Each call also keeps the restore alive. It does not wait.
func (t *RestoreTable) Step(name string, m *adminwire.RestoreStep) (*adminwire.RestoreStatus, error) {
	j := t.renew(name, m.Restore)
	if j == nil || j.life.Err() != nil {
		return nil, errEnded
	}
	switch m.Action {
	case adminwire.RestorePoll:
	case adminwire.RestoreCancel:
		j.end()
	case adminwire.RestoreWrite:
		if err := j.upload.put(m.Chunk, m.Data); err != nil {
			return nil, err
		}
	default:
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("RESTORE_STEP has no action %d", m.Action)}
	}
	s := &adminwire.RestoreStatus{Next: j.upload.position(), Failure: j.failure.Load()}
	if p := j.prepared.Load(); p != nil {
		s.Result = &p.Result
	}
	s.Copied, s.ToCopy = j.Copied.Load(), j.ToCopy.Load()
	return s, nil
}

// Commit serves RESTORE_COMMIT: it creates the topic that a restore has prepared, and ends the restore. If the restore
// is not running here, the request may be a repeat after a lost reply or a restart, so the answer depends on whether
// the topic was created.
func (t *RestoreTable) Commit(ctx context.Context, name string, id uint64) error {
	j := t.renew(name, id)
	if j == nil {
		return t.conclude(ctx, name, id)
	}
	select {
	case j.turn <- struct{}{}:
		defer func() { <-j.turn }()
	case <-ctx.Done():
		return &protocol.Error{Code: protocol.UnknownOutcome, Detail: "an earlier request is still creating the topic"}
	}
	if j.life.Err() != nil { // it has ended during the wait, perhaps by an earlier commit
		return t.conclude(ctx, name, id)
	}
	p := j.prepared.Load()
	if p == nil {
		return &protocol.Error{Code: protocol.BadRequest, Detail: "the restore has no checked topic to create"}
	}
	if err := p.Commit(ctx); err != nil {
		return err
	}
	j.end()
	return nil
}

// conclude answers the commit of a restore that this node is not running. It succeeds if an earlier attempt has created
// the topic. Otherwise the broker makes sure that none ever will, and the client is told to run the restore again.
func (t *RestoreTable) conclude(ctx context.Context, name string, id uint64) error {
	created, err := t.broker.SettleRestore(ctx, name, id)
	if err == nil && !created {
		return errEnded
	}
	return err
}

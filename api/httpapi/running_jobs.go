package httpapi

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	maxRunningJobs = 100_000 // a stop does not wait for further ones
	runningCheck   = 50 * time.Millisecond
)

var errDraining = &protocol.Error{Code: protocol.ShuttingDown, Detail: "the broker is stopping, and leases no more messages"}

// runningJobs tracks the leases of HTTP workers, so that a stopping broker can wait until their jobs are settled. Only
// receives that name their consumer count, because other callers are often scripts that never settle. A cluster tracks
// none, because any other node can take the settlement.
type runningJobs struct {
	mu     sync.Mutex
	leases map[lease.Receipt]runningJob
}

type runningJob struct {
	until      time.Time
	visibility time.Duration
}

// add starts tracking leases that an HTTP worker has just received, until they are settled or run out. Those beyond
// maxRunningJobs are not tracked, which bounds the memory.
func (r *runningJobs) add(receipts []lease.Receipt, visibility time.Duration) {
	job := runningJob{time.Now().Add(visibility), visibility}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.leases == nil {
		r.leases = map[lease.Receipt]runningJob{}
	}
	for _, receipt := range receipts[:min(len(receipts), maxRunningJobs-len(r.leases))] {
		r.leases[receipt] = job
	}
}

// settled updates the tracked lease after a settlement that ended with err. An extension prolongs it, and any other
// success or a lost lease ends it.
func (r *runningJobs) settled(receipt lease.Receipt, how protocol.SettleItem, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch job, running := r.leases[receipt]; {
	case !running:
	case err == nil && how.Verb == protocol.SettleExtend:
		job.until = time.Now().Add(cmp.Or(time.Duration(how.Millis)*time.Millisecond, job.visibility))
		r.leases[receipt] = job
	case err == nil || errors.Is(err, protocol.LeaseLost):
		delete(r.leases, receipt)
	}
}

// sweep forgets the leases that have run out, and counts the others.
func (r *runningJobs) sweep(now time.Time) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.leases, func(_ lease.Receipt, job runningJob) bool { return !job.until.After(now) })
	return len(r.leases)
}

// awaitWorkers ends leasing, and serves all other requests until the running jobs are settled. It leaves half of the
// time of ctx to the requests and TCP clients that stop afterwards.
func (s *Server) awaitWorkers(ctx context.Context) {
	s.stopLeasing()
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
	}
	n := s.jobs.sweep(time.Now())
	if n > 0 && ctx.Err() == nil {
		s.options.Log.Info("waiting for HTTP workers", "jobs", n)
	}
	for n > 0 && concurrent.Sleep(ctx, runningCheck) == nil {
		n = s.jobs.sweep(time.Now())
	}
}

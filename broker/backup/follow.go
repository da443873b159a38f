package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/nodefile"
	"github.com/millrace-mq/millrace/storage/sealed"
)

// checkEvery is how often the objects of the current chain are listed, and old chains are pruned.
const checkEvery = time.Hour

var errOtherSource = errors.New("the store holds backups of another cluster or data directory")

// errPartial begins the error of a round that stored a point without some topics.
var errPartial = errors.New("the points lack")

// follower is a continuous backup (--follow). In each round it makes a cut of the source, and adds it to the store as a
// point. Points form chains that each begin with a full copy, so that old chains can be deleted.
//
// Ownership: one goroutine. Pruning has another, which uses the metrics, lastCut and the clock.
type follower struct {
	env     Env
	o       Options
	store   backupstore.Store
	source  cutter
	writer  string // see backupstore.Stamp
	metrics followMetrics

	origin   string       // Head.Node of the store's points; empty = it has none
	takeover *takeover    // nil unless it waits for another backup to stay silent
	current  *chainWriter // nil until the store is this backup's
	next     *chainWriter // takes over when its full copy is complete; nil = none is due

	clock   steadyClock // set once, with current
	clocks  clockWatch
	lastCut atomic.Int64 // ns since 1970

	checked   time.Time // when the current chain was last listed
	recheck   recheck
	abandoned int // chains in a row that were damaged before a point of them was verified

	lastError string // what was last reported
	started   bool   // a point has been reported
}

// run makes rounds until ctx ends, or an error needs an operator. After other errors it reports them and tries again,
// so that a backup outlasts outages of the source and the store.
func (f *follower) run(ctx context.Context) error {
	var pruning sync.WaitGroup
	defer pruning.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	startPruning := sync.OnceFunc(func() { pruning.Go(func() { f.keepPruning(ctx) }) })
	f.metrics.fullEvery.Store(int64(f.o.FullEvery.Seconds()))
	for first := true; ; first = false {
		began := time.Now()
		err := f.round(ctx)
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, errOtherSource), errors.Is(err, backupstore.ErrOverwrites), errors.Is(err, sealed.ErrNewer), errors.Is(err, nodefile.ErrMember):
			return &Error{Config, err}
		case errors.Is(err, backupstore.ErrSecondWriter), first && f.misconfigured(err):
			return err
		}
		f.report(err)
		// Prune as soon as this backup has taken over the store, even after a failed round, because the store may be
		// full.
		if f.current != nil {
			startPruning()
		}
		pause := f.interval() - time.Since(began)
		if errors.Is(err, errWaiting) { // try again as soon as the wait for the other backup ends
			pause = min(pause, time.Until(f.takeover.until))
		}
		if concurrent.Sleep(ctx, pause) != nil {
			return nil
		}
	}
}

// interval returns the time between the starts of two rounds. It grows while the store damages one full copy after another.
func (f *follower) interval() time.Duration {
	interval := f.o.Every
	for n := 1; n < f.abandoned && interval < checkEvery; n++ {
		interval *= 2
	}
	return interval
}

// misconfigured reports whether the error of the first round suggests a wrong source, store or credential, in which
// case the command exits instead of retrying. A cluster that is busy with other backups, lacks a quorum, cannot
// read a file or does not answer in time may recover, and so does not count.
func (f *follower) misconfigured(err error) bool {
	if err == nil || f.origin != "" { // both the source and the store have answered
		return false
	}
	// Nodes hold the files of a backup that was killed for another minute.
	busy := errors.Is(err, protocol.Quota) && protocol.AsError(err).Setting == adminwire.BackupsLimit
	unanswered := errors.Is(err, protocol.NoQuorum) || errors.Is(err, protocol.UnknownOutcome) || isTimeout(err)
	unreadable := errors.Is(err, protocol.StorageFailed) || errors.Is(err, protocol.Corrupt)
	return !busy && !unanswered && !unreadable
}

// isTimeout reports whether a broker that could be reached has not answered in time.
func isTimeout(err error) bool {
	if network, ok := errors.AsType[*net.OpError](err); ok && network.Op == "dial" {
		return false
	}
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, protocol.Timeout)
}

// report counts a failed round, and prints the outcome of a round if it differs from the previous one. Rounds are
// seconds apart, so a lasting error is printed once, and success only at the start and after an error.
func (f *follower) report(err error) {
	text := ""
	if err != nil {
		f.metrics.failures.Add(1)
		text = f.env.ErrorText(err)
	}
	switch {
	case errors.Is(err, errWaiting) && text != f.lastError:
		f.env.Warn("%s", text)
	case errors.Is(err, errPartial) && text != f.lastError:
		f.env.Warn("%s; the other topics are still backed up", text)
	case err != nil && text != f.lastError:
		f.env.Warn("a round failed; trying again every %s: %s", f.o.Every, text)
	case err == nil && (f.lastError != "" || !f.started):
		f.env.Notice("%s is up to date at point %s; following every %s", f.o.Store, f.current.Last(), f.o.Every)
		f.started = true
	}
	f.lastError = text
}

// round stores one point, and then reads back what was stored to verify it. Reading back also follows a failed copy,
// unless the store is damaged or another backup writes to it. Damage in the store makes the backup begin a new chain. A
// point that lacks some topics is stored, but is returned as an error too.
func (f *follower) round(ctx context.Context) error {
	began := time.Now()
	err := f.copy(ctx)
	if f.current != nil && !errors.As(err, new(*backupstore.Damage)) && !errors.Is(err, backupstore.ErrSecondWriter) {
		// Reading gets more time than writing took, so that it catches up.
		failed := f.verify(ctx, f.o.Every+min(2*time.Since(began), longestReadBack))
		if err == nil || errors.As(failed, new(*backupstore.Damage)) {
			err = failed
		}
	}
	return f.abandon(ctx, err)
}

// copy makes a cut of the source and stores it as a point of the current chain, no faster than --rate allows. It warns
// if the point is late, and says when the backup has caught up. It then works for a while on the full copy of the next
// chain, if one is due.
func (f *follower) copy(ctx context.Context) (err error) {
	stopWatching := f.watchDelay()
	defer stopWatching()
	asked := f.env.Now()
	m, err := f.source(ctx, f.resume)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, m.close()) }()
	if err := f.prepare(ctx, m, asked); err != nil {
		return err
	}
	began, limit := time.Now(), concurrent.NewPace(float64(f.o.Rate), time.Now)
	count := func(bytes int) error {
		f.metrics.bytes.Add(int64(bytes))
		return limit.Wait(ctx, int64(bytes))
	}
	err = f.extend(ctx, m, count)
	stored := err == nil || errors.Is(err, errPartial)
	if stopWatching() && stored && setFlag(&f.metrics.behind, false) {
		f.env.Notice("the backup has caught up")
	}
	if err != nil {
		return err
	}
	// The full copy gets more time than the new data took, so that it catches up.
	return f.advanceNextChain(ctx, m, count, max(f.o.Every, 2*time.Since(began)))
}

// leastDelay is the least by which a point must be late to be reported.
const leastDelay = 2 * time.Second

// watchDelay starts a timer that warns and sets the metric if the round's point takes much longer than --every. The
// returned function stops the timer, and reports whether the point was in time. A chain's first point is a full copy,
// and is not timed.
func (f *follower) watchDelay() (stop func() (inTime bool)) {
	if f.current == nil || f.current.Since.IsZero() { // a full copy takes as long as it takes
		return func() bool { return true }
	}
	limit := f.o.Every + max(f.o.Every, leastDelay)
	return time.AfterFunc(limit, func() {
		if setFlag(&f.metrics.behind, true) {
			f.env.Warn("the backup is falling behind: a point takes over %s, although --every is %s; check the speed of the store and the source, and --rate", limit, f.o.Every)
		}
	}).Stop
}

// resume returns what the current chain has stored of segment s in the partition directory dir, so that the next cut
// need not scan that part again. It implements resumeFunc.
func (f *follower) resume(dir string, s *backupfile.Segment) backupstore.File {
	if f.current == nil {
		return backupstore.File{}
	}
	return f.current.File(segmentKey(dir, s, 0))
}

// prepare makes the checks that must pass before the cut m is added to the current chain: the store belongs to this
// backup and this source, is intact, and has a history that the source continues. It opens the store on first use, and
// may switch to another chain. It also records the cut's time for pruning, and warns about wrong clocks; asked is when
// this machine requested the cut.
func (f *follower) prepare(ctx context.Context, m *snapshot, asked time.Time) error {
	if m.head.Node == "" {
		return errors.New("the data directory has no identity yet: start its broker once")
	}
	if f.current == nil {
		if err := f.open(ctx, m); err != nil {
			return err
		}
	}
	if err := f.checkOrigin(m); err != nil {
		return err
	}
	m.steady = f.clock.now()
	f.lastCut.Store(m.head.Cut.UnixNano())
	for _, warning := range f.clocks.observe(m.head.Cut, m.steady, asked, f.env.Now()) {
		f.env.Warn("%s", warning)
	}
	if m.levelAssumed {
		f.env.Warn("point of %s: %s", m.head.Cut.Format(backupstore.TimeLayout), levelAssumedWarning)
	}
	if err := f.checkStore(ctx); err != nil {
		return err
	}
	if err := f.changeChain(ctx); err != nil {
		return err
	}
	if err := f.checkHistory(ctx, m); err != nil {
		return err
	}
	return f.current.probe(ctx)
}

// checkStore fails if another backup has begun a newer chain, or if objects of the current chain have vanished from the
// store. It lists the whole chain only once in checkEvery, and otherwise checks just the chain's end.
func (f *follower) checkStore(ctx context.Context) error {
	if err := cmp.Or(f.next, f.current).CheckNewest(ctx); err != nil {
		return err
	}
	if time.Since(f.checked) < checkEvery {
		return f.current.CheckLast(ctx)
	}
	f.checked = time.Now()
	return f.current.Check(ctx)
}

// probe tests that the store is suitable for a backup before the chain gets its first record. It does nothing once the
// test has passed or the chain has a record.
func (w *chainWriter) probe(ctx context.Context) error {
	if w.probed || w.Last().Number > 0 {
		return nil
	}
	err := w.Probe(ctx)
	w.probed = err == nil
	return err
}

// incrementOf prepares to copy what is new in the cut m to the chain to. It stamps the chain's next records with this
// backup's identity, interval and steady time, which a later takeover and pruning rely on. written is called with the
// size of each write.
func (f *follower) incrementOf(m *snapshot, to *chainWriter, written func(int) error) *increment {
	to.Stamp.Writer, to.Stamp.Every, to.Stamp.Steady = f.writer, f.o.Every, m.steady
	return &increment{snapshot: m, to: to, written: written}
}

// newChain returns a writer for an empty chain, numbered after the newest one that this backup has begun.
func (f *follower) newChain() *chainWriter {
	return newChainWriter(backupstore.NewWriter(f.store, cmp.Or(f.next, f.current).Last().Chain+1))
}

// extend adds the snapshot to the current chain as a point. If some topics cannot be copied, it stores the point
// without them and returns errPartial. count is called with the bytes of each write.
func (f *follower) extend(ctx context.Context, m *snapshot, count func(int) error) error {
	n := f.incrementOf(m, f.current, count)
	// A chain's first point is a full copy, which takes long enough to show progress.
	if f.current.Last().Number == 0 && f.lastError == "" {
		p := f.env.Progress("full copy", m.total())
		defer p.Finish()
		n.written = func(bytes int) error {
			p.Add(int64(bytes))
			return count(bytes)
		}
	}
	missing, damage, err := n.copy(ctx)
	if err == nil {
		err = f.current.Commit(ctx, missing, backupstore.ID{})
	}
	if err != nil {
		return err
	}
	setTime(&f.metrics.newest, f.current.Newest)
	f.metrics.missing.Store(int64(len(missing)))
	if len(missing) > 0 {
		return fmt.Errorf("%w %s: %w", errPartial, strings.Join(missing, ", "), cmp.Or(damage, errors.New("a partition has no leader")))
	}
	return nil
}

// advanceNextChain works on the full copy that begins the next chain, if one is due. It stops after the allowed time,
// so that the current chain still gets its points, and a later round continues. Once the copy is complete, the next
// chain becomes the current one.
func (f *follower) advanceNextChain(ctx context.Context, m *snapshot, count func(int) error, allowed time.Duration) error {
	if f.next == nil {
		// Compute the current chain's age by two clocks. The cut times include periods in which no backup ran, and the
		// steady clock continues if the source's clock is set back. The absolute value is for a chain of release 0.5.0,
		// which has no steady time, so that a wrong clock can have put its beginning in the future.
		age := max(m.head.Cut.Sub(f.current.Since), m.steady.Sub(f.current.Began).Abs())
		if !f.o.NewChain && age < f.o.FullEvery {
			return nil
		}
		f.next = f.newChain()
	}
	began := time.Now()
	n := f.incrementOf(m, f.next, func(bytes int) error {
		if err := count(bytes); err != nil || time.Since(began) < allowed {
			return err
		}
		return errTimeUp
	})
	_, damage, err := n.copy(ctx)
	if errors.Is(err, errTimeUp) {
		return nil
	}
	if err = cmp.Or(err, damage); err == nil {
		err = f.next.Commit(ctx, nil, f.current.Last())
	}
	if err != nil {
		return fmt.Errorf("the next full copy: %w", err)
	}
	return f.changeChain(ctx)
}

// changeChain changes to the next chain if that has its first point. Once that point may be in the store, the current
// chain must get no more: restores would overlook them, and pruning would delete them early.
func (f *follower) changeChain(ctx context.Context) error {
	if f.next == nil {
		return nil
	}
	if err := f.next.RetryCommit(ctx); err != nil {
		return fmt.Errorf("the next full copy: %w", err)
	}
	if f.next.Since.IsZero() {
		return nil
	}
	f.current, f.next, f.o.NewChain = f.next, nil, false
	f.env.Notice("a new chain begins at point %s", f.current.Last())
	return nil
}

package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/pace"
	"github.com/millrace-mq/millrace/internal/base/sleep"
	"github.com/millrace-mq/millrace/internal/broker/backupfile"
	"github.com/millrace-mq/millrace/internal/broker/backupstore"
	"github.com/millrace-mq/millrace/internal/format/nodefile"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/sealed"
)

// checkEvery is how often the objects of the current chain are listed, and old chains are pruned.
const checkEvery = time.Hour

var errOtherSource = errors.New("the store holds backups of another cluster or data directory")

// errPartial begins the error of a round that stored a point without some topics.
var errPartial = errors.New("the points lack")

// follower adds a point to a store in each round.
//
// Ownership: one goroutine, except for the metrics.
type follower struct {
	c       *cli.Call
	o       backupOptions
	store   backupstore.Store
	source  source
	metrics followMetrics

	origin  string       // Head.Node of the store's points; empty = it has none
	current *chainWriter // nil until the store has been read
	next    *chainWriter // takes over when its full copy is complete; nil = none is due
	checked time.Time
	trouble string // what was last reported
	started bool   // a point has been reported
}

// run makes rounds until ctx ends, or an error needs an operator.
func (f *follower) run(ctx context.Context) error {
	var pruning sync.WaitGroup
	defer pruning.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	startPruning := sync.OnceFunc(func() { pruning.Go(func() { f.prune(ctx) }) })
	for first := true; ; first = false {
		began := f.c.Now()
		err := f.round(ctx)
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, errOtherSource), errors.Is(err, backupstore.ErrOverwrites), errors.Is(err, sealed.ErrNewer), errors.Is(err, nodefile.ErrMember):
			return cli.WithCode(cli.ExitConfig, err)
		case errors.Is(err, backupstore.ErrSecondWriter), first && f.misconfigured(err):
			return err
		}
		f.report(err)
		if f.current != nil { // the store is ours, and may be full
			startPruning()
		}
		if sleep.For(ctx, min(f.o.every, f.o.every-f.c.Now().Sub(began))) != nil {
			return nil
		}
	}
}

// misconfigured reports whether the failure of the first round is due to a wrong source, store or credential.
func (f *follower) misconfigured(err error) bool {
	return err != nil && f.current == nil && !errors.Is(err, protocol.NoQuorum) && cli.CodeOf(err) != cli.ExitTimeout
}

// warn prints a line even with --quiet.
func warn(c *cli.Call, format string, args ...any) {
	fmt.Fprintln(c.Stderr, "millrace: "+cli.Printable(fmt.Sprintf(format, args...)))
}

// report prints the outcome of a round if it differs from the last one.
func (f *follower) report(err error) {
	trouble := ""
	if err != nil {
		f.metrics.failures.Add(1)
		trouble = cli.ErrorText(err)
	}
	switch {
	case errors.Is(err, errPartial) && trouble != f.trouble:
		warn(f.c, "%s; the other topics are still backed up", trouble)
	case err != nil && trouble != f.trouble:
		warn(f.c, "a round failed; trying again every %s: %s", f.o.every, trouble)
	case err == nil && (f.trouble != "" || !f.started):
		f.c.Notice("%s is up to date at point %s; following every %s", f.o.follow, f.current.Last(), f.o.every)
		f.started = true
	}
	f.trouble = trouble
}

// round stores one point. A partial point is stored, and is an error too.
func (f *follower) round(ctx context.Context) (err error) {
	m, err := f.source(ctx, f.resume)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, m.close()) }()
	if err := f.prepare(ctx, m.head.Node); err != nil {
		return f.abandon(err)
	}
	began, limit := f.c.Now(), pace.New(float64(f.o.rate), f.c.Now)
	count := func(bytes int) error {
		f.metrics.bytes.Add(int64(bytes))
		return limit.Wait(ctx, int64(bytes))
	}
	if err := f.extend(ctx, m, count); err != nil {
		return f.abandon(err)
	}
	// The full copy gets more time than the new data took, so that it catches up.
	return f.abandon(f.renew(ctx, m, count, max(f.o.every, 2*f.c.Now().Sub(began))))
}

// resume implements resumeFunc.
func (f *follower) resume(dir string, s *backupfile.Segment) backupstore.File {
	if f.current == nil {
		return backupstore.File{}
	}
	return f.current.File(segmentKey(dir, s, 0))
}

// prepare reads the store at first, and checks it from time to time.
func (f *follower) prepare(ctx context.Context, origin string) error {
	if origin == "" {
		return errors.New("the data directory has no identity yet: start its broker once")
	}
	var found backupstore.Resumed
	if f.current == nil {
		var err error
		if found, err = backupstore.Resume(ctx, f.store); err != nil {
			return err
		}
		f.origin = cmp.Or(found.Source, origin)
	}
	if origin != f.origin { // an empty replacement must not push the real data out
		return fmt.Errorf("%w (%s, not %s); choose another directory or prefix", errOtherSource, f.origin, origin)
	}
	if f.current == nil {
		return f.adopt(ctx, found)
	}
	if err := cmp.Or(f.next, f.current).CheckNewest(ctx); err != nil {
		return err
	}
	if f.c.Now().Sub(f.checked) < checkEvery {
		return nil
	}
	f.checked = f.c.Now()
	return f.current.Check(ctx)
}

func (f *follower) adopt(ctx context.Context, found backupstore.Resumed) error {
	if found.Source == "" { // a store with records has passed, and may now be full
		if err := found.Current.Probe(ctx); err != nil {
			return err
		}
	}
	if found.Damage != nil {
		warn(f.c, "%v; making a full copy", found.Damage)
	}
	f.current, f.checked = newChainWriter(found.Current), f.c.Now()
	if found.Next != nil {
		f.next = newChainWriter(found.Next)
	}
	f.metrics.setNewest(f.current.Newest)
	return nil
}

// abandon starts a new chain if err is damage in the store. It returns err.
func (f *follower) abandon(err error) error {
	if !errors.As(err, new(*backupstore.Damage)) {
		return err
	}
	f.current, f.next = f.newChain(), nil
	f.metrics.setNewest(time.Time{})
	return fmt.Errorf("%w; making a full copy", err)
}

func (f *follower) newChain() *chainWriter {
	return newChainWriter(backupstore.NewWriter(f.store, cmp.Or(f.next, f.current).Last().Chain+1))
}

// extend adds the moment to the current chain.
func (f *follower) extend(ctx context.Context, m *moment, count func(int) error) error {
	n := increment{moment: m, to: f.current, written: count}
	if f.current.Last().Number == 0 && f.trouble == "" {
		p := f.c.StartProgress("full copy", "bytes", m.total())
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
	f.metrics.setNewest(f.current.Newest)
	f.metrics.missing.Store(int64(len(missing)))
	if len(missing) > 0 {
		return fmt.Errorf("%w %s: %w", errPartial, strings.Join(missing, ", "), cmp.Or(damage, errors.New("a partition has no leader")))
	}
	return nil
}

// renew works on the full copy of the next chain for a while, if one is due, and changes to it once it is complete.
func (f *follower) renew(ctx context.Context, m *moment, count func(int) error, allowed time.Duration) error {
	if f.next == nil {
		if !f.o.newChain && m.head.Cut.Sub(f.current.Since) < f.o.fullEvery {
			return nil
		}
		f.next = f.newChain()
	}
	began := f.c.Now()
	n := increment{moment: m, to: f.next, written: func(bytes int) error {
		if err := count(bytes); err != nil || f.c.Now().Sub(began) < allowed {
			return err
		}
		return errTimeUp
	}}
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
	f.current, f.next, f.o.newChain = f.next, nil, false
	f.c.Notice("a new chain begins at point %s", f.current.Last())
	return nil
}

// prune deletes old chains until ctx ends.
func (f *follower) prune(ctx context.Context) {
	for f.o.keep > 0 {
		n, err := backupstore.Prune(ctx, f.store, f.c.Now().Add(-f.o.keep))
		if n > 0 {
			f.c.Notice("deleted %s", cli.Plural(n, "old chain"))
		}
		if err != nil && ctx.Err() == nil {
			f.metrics.failures.Add(1)
			warn(f.c, "cannot delete old chains: %v", err)
		}
		if sleep.For(ctx, min(checkEvery, f.o.fullEvery)) != nil {
			return
		}
	}
}

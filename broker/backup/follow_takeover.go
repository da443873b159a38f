package backup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/internal/display"
)

// A clone of a data directory or a cluster has the ID of its original. So a backup also records where it runs and
// what it reads, and one that differs takes over a store only from a backup that has stopped.

// errWaiting begins the error of a round that stored nothing, because another backup may still be running.
var errWaiting = errors.New("waiting to see whether another backup is writing to this store")

// writerOf returns the text by which a store identifies this backup (backupstore.Stamp.Writer): the name of the source,
// the host's name and, on Linux, its boot ID. A backup that finds its own text in a store continues without waiting.
func writerOf(source string) string {
	host, _ := os.Hostname() // the other parts remain
	// A cloned virtual machine may keep its name. Only Linux has this file.
	if boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id"); err == nil {
		host += fmt.Sprintf(" (boot %.8s)", boot)
	}
	return source + " from " + host
}

// directoryName returns the absolute path of a data directory with symbolic links resolved, as far as possible. A
// backup that is restarted with another spelling of the path then still recognizes itself as the store's writer.
func directoryName(dir string) string {
	if absolute, err := filepath.Abs(dir); err == nil {
		dir = absolute
	}
	if target, err := filepath.EvalSymlinks(dir); err == nil {
		dir = target
	}
	return dir
}

// clusterName sorts a list of addresses, so that a backup that is restarted with them in another order still recognizes
// itself as the store's writer.
func clusterName(addrs string) string {
	return strings.Join(slices.Sorted(strings.SplitSeq(addrs, ",")), ",")
}

// takeover is a store that has been read, but not yet written to.
type takeover struct {
	backupstore.Resumed
	until time.Time // when its last backup counts as stopped
}

// open reads the store, and takes it over as soon as no other backup can be writing to it. Until then it returns
// errWaiting, and is called again in each round. It fails if the other backup turns out to be running.
func (f *follower) open(ctx context.Context, m *snapshot) error {
	// The first call reads the store, and decides how long to wait.
	if f.takeover == nil {
		found, err := backupstore.Resume(ctx, f.store)
		if err != nil {
			return err
		}
		f.origin = found.Source
		if err := f.checkOrigin(m); err != nil {
			return err
		}
		wait, err := f.takeoverDelay(found, m)
		if err != nil {
			return err
		}
		if wait == 0 {
			return f.adopt(ctx, found, m)
		}
		f.takeover = &takeover{found, time.Now().Add(wait)}
	}
	// While waiting, check in each round that the other backup has written nothing.
	if err := f.checkOrigin(m); err != nil {
		return err
	}
	other := &f.takeover.Predecessor
	if err := other.CheckSilent(ctx); errors.Is(err, backupstore.ErrSecondWriter) {
		return fmt.Errorf("%w; it backs up %s; if this source is a clone, give it another store", err, describe(other))
	} else if err != nil {
		return err
	}
	if time.Now().Before(f.takeover.until) {
		return fmt.Errorf("%w, for up to %s: the last one backed up %s", errWaiting, display.Span(other.Patience()), describe(other))
	}
	found := f.takeover.Resumed
	f.takeover = nil
	return f.adopt(ctx, found, m)
}

// describe names the source that the store's previous backup was copying, for messages. Release 0.5.0 did not record
// that.
func describe(p *backupstore.Predecessor) string {
	if p.Writer == "" {
		return "a source with this ID, with release 0.5.0"
	}
	return p.Writer
}

// checkOrigin refuses a source whose ID is not that of the points in the store. Otherwise the backups of an empty
// replacement broker would in time make pruning delete the real data.
func (f *follower) checkOrigin(m *snapshot) error {
	if f.origin != "" && f.origin != m.head.Node {
		return fmt.Errorf("%w (%s, not %s); choose another directory or prefix", errOtherSource, f.origin, m.head.Node)
	}
	return nil
}

// takeoverDelay returns how long the store must stay unchanged before this backup may write to it. There is no wait for
// an empty store, or one that this same backup wrote last. The wait is longest if the source does not continue the
// stored history, because it may then be a clone.
func (f *follower) takeoverDelay(found backupstore.Resumed, m *snapshot) (time.Duration, error) {
	other := &found.Predecessor
	if found.Source == "" || other.Writer == f.writer {
		return 0, nil
	}
	diverged, err := divergence(m, newChainWriter(found.Current))
	switch {
	case err != nil:
		return 0, err
	case diverged != "":
		return other.Patience(), nil
	case other.Writer == "":
		// Release 0.5.0 records no writer, so this is an upgrade from it.
		return 0, nil
	case other.Copying: // it was making a full copy, so the age of its last point says nothing
		return other.Patience(), nil
	}
	// The age of the last point shortens the wait. In case a clock is wrong, a busy backup still gets two rounds.
	silent := max(0, m.head.Cut.Sub(other.Cut))
	return min(other.Patience(), max(2*other.Every, other.Patience()-silent)), nil
}

// adopt makes this backup the store's writer, and continues the chains and the clocks where found says that the
// previous backup left them. An empty store is tested first, and its clocks start at the cut m. If the newest chain was
// damaged, the operator is told that a full copy follows.
func (f *follower) adopt(ctx context.Context, found backupstore.Resumed, m *snapshot) error {
	current, last := newChainWriter(found.Current), found.Predecessor
	if found.Source == "" { // a store with records may be full, and must then be pruned first
		if err := current.probe(ctx); err != nil {
			return err
		}
		last.Cut, last.Steady = m.head.Cut, m.head.Cut
		f.recheck.due = time.Now().Add(f.o.VerifyEvery)
	}
	if found.Damage != nil {
		f.env.Warn("%v; making a full copy", found.Damage)
		f.metrics.noteDamage(f.env.Now())
	}
	f.origin, f.current, f.checked = m.head.Node, current, time.Now()
	if found.Next != nil {
		f.next = newChainWriter(found.Next)
	}
	f.clock = steadyClock{origin: last.Steady, started: time.Now()}
	f.clocks = clockWatch{cut: last.Cut, steady: last.Steady}
	setTime(&f.metrics.newest, current.Newest)
	return nil
}

// checkHistory begins a new chain if the source does not continue the history in the current one. The old chain may
// then be the only copy of that history, so it is marked to be kept from pruning.
func (f *follower) checkHistory(ctx context.Context, m *snapshot) error {
	diverged, err := divergence(m, f.current)
	if diverged == "" || err != nil {
		return err
	}
	next := f.newChain()
	if f.next != nil { // before a restart, it may have been begun for this very reason
		also, err := divergence(m, f.next)
		if err != nil {
			return err
		}
		if also == "" {
			next = f.next
		}
	}
	outcome := "making a full copy"
	if last := f.current.Last(); last.Number > 0 {
		if err := f.current.Keep(ctx); err != nil {
			return err
		}
		f.metrics.kept.Add(1)
		outcome += fmt.Sprintf(", and keeping chain %d until you delete it", last.Chain)
	}
	f.env.Warn("the source no longer continues the stored history of %s, as after a clone, a repair or a return to older files; %s", diverged, outcome)
	f.current, f.next = next, nil
	return nil
}

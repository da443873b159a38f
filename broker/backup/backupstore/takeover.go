package backupstore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"maps"
	"time"
)

// Predecessor is the backup that has written to a store last.
type Predecessor struct {
	Stamp             // of its last record; Steady is zero only if there is none
	Cut     time.Time // of that record
	Copying bool      // that record is part of a long copy, so Cut does not tell when it was stored

	store Store
	next  []ID // the records that it could store next
}

// observe learns from a replayed chain about the writer that came before this one: when it last wrote, and which
// records it would create next if it were still running. It is called for the newest chain first.
func (p *Predecessor) observe(c *chain, w *Writer) {
	if p.store == nil {
		p.store, p.next = c.store, []ID{{c.number + 1, 1}}
	}
	p.next = append(p.next, ID{c.number, c.last + 1})
	if w.tip.steady().After(p.Steady) {
		p.Stamp, p.Cut, p.Copying = w.tip.Stamp, w.tip.Head.Cut, w.tip.Unfinished
		p.Steady = w.tip.steady()
	}
}

// Patience returns how long the previous writer must store nothing before a new one may take it for stopped. A running
// writer stores a point at least once per heartbeat plus its interval, and half of that is added as a margin.
func (p *Predecessor) Patience() time.Duration { return (heartbeat + p.Every) * 3 / 2 }

// CheckSilent returns ErrSecondWriter if the previous writer has stored a record since Resume, which shows that it is
// still running.
func (p *Predecessor) CheckSilent(ctx context.Context) error {
	for _, id := range p.next {
		if err := checkAbsent(ctx, p.store, id); err != nil {
			return err
		}
	}
	return nil
}

// CheckNewest returns ErrSecondWriter if the next chain has begun. Restores prefer that chain, so they would overlook
// further points of this one.
func (w *Writer) CheckNewest(ctx context.Context) error {
	return checkAbsent(ctx, w.chain.store, ID{w.chain.number + 1, 1})
}

// checkAbsent fails with ErrSecondWriter if the store has the record with that ID, which only another writer can have
// created.
func checkAbsent(ctx context.Context, store Store, id ID) error {
	switch err := store.Read(ctx, id.name(), 0, make([]byte, 1)); {
	case err == nil:
		return fmt.Errorf("%w: it has created %s", ErrSecondWriter, id.name())
	case errors.Is(err, fs.ErrNotExist):
		return nil
	default:
		return err
	}
}

// Files yields the files by key.
func (w *Writer) Files() iter.Seq2[string, File] { return maps.All(w.files) }

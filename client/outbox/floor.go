package outbox

import (
	"context"
	"database/sql"
	"math"
	"slices"
	"time"
)

// floor is where the reads of a topic begin. While any snapshot is open, PostgreSQL keeps the index entries of deleted
// rows, and reading from the start would pass them all for each page.
//
// It must not pass a row that has yet to commit. A transaction locks the table before it draws a row's number. So once
// all that held the lock at some time have ended, no row can appear below those that were read before that time.
type floor struct {
	seq     int64 // no waiting row has a lower number, or will get one
	refused int   // the refused rows below it, each of which may wait again

	incarnation string // of the table to which the numbers belong
	settled     int64  // the rows up to this number have committed, or never will
	last        int64  // of the latest page; a higher one from before may have been set back since
	unsettled   int    // how many were read since awaited was set

	awaited  int64     // becomes settled when none of writers is left
	writers  []string  // transactions
	listedAt time.Time // when the writers were last listed
}

const (
	lowestSeq = math.MinInt64
	noRow     = math.MaxInt64 // the oldest waiting row of a topic that has none

	// settleInterval is how long the floor stays behind less than a page of rows.
	settleInterval = 5 * time.Second

	// preparedWriter stands for all prepared transactions, because preparing one changes its name in pg_locks.
	preparedWriter = "prepared"
)

// reset returns to the start, and forgets all that is known about the numbers.
func (f *floor) reset() { *f = floor{seq: lowestSeq, incarnation: f.incarnation} }

// verify resets the floor if a row waits below it: the sequence was set back, or a user has chosen the row's number or
// changed its topic. polled is the lowest number that polls have seen. Its row may have been published since.
func (f *floor) verify(ctx context.Context, tx transaction, topic string, polled int64) error {
	if f.incarnation != tx.incarnation {
		f.incarnation = tx.incarnation
		f.reset()
	}
	if polled >= f.seq {
		return nil
	}
	below, err := tx.waitsBetween(ctx, topic, polled, f.seq)
	if below {
		f.reset()
	}
	return err
}

// settle finds out which rows can no longer appear. It must run before the read that raises the floor.
func (f *floor) settle(ctx context.Context, tx transaction) error {
	overdue := f.lags() && time.Since(f.listedAt) >= settleInterval
	due := len(f.writers) > 0 || f.unsettled >= pageRows || overdue // listing the locks is too costly for every round
	if tx.dialect != PostgreSQL || !due {
		return nil
	}
	writers, err := tx.writers(ctx)
	if err != nil {
		return err
	}
	f.listedAt = time.Now()
	if len(f.writers) == 0 {
		f.awaited, f.writers, f.unsettled = f.last, writers, 0
	} else if !slices.Contains(writers, preparedWriter) {
		f.writers = slices.DeleteFunc(f.writers, func(w string) bool { return !slices.Contains(writers, w) })
	}
	if len(f.writers) == 0 {
		f.settled = f.awaited
	}
	return nil
}

// lags reports whether settling would let the floor pass more rows.
func (f *floor) lags() bool { return f.last > f.settled }

// raise moves the floor toward the oldest waiting row. listed has the refused rows before that one.
func (f *floor) raise(oldest int64, listed []listedRow) {
	f.seq = min(oldest, f.settled+1)
	f.settled = min(f.settled, f.seq-1) // verify would not notice if numbers above the floor were used again
	f.refused = f.refusedBelow(listed)
}

// raiseIfEmpty is raise for a topic that may have no rows at all.
func (f *floor) raiseIfEmpty(ctx context.Context, tx transaction, topic string) error {
	if f.settled < f.seq {
		return nil
	}
	listed, err := tx.list(ctx, topic, f.seq, 1)
	if err == nil && len(listed) == 0 {
		f.raise(noRow, nil)
	}
	return err
}

// holdsFor reports whether the refused rows below the floor are still refused. Otherwise it returns to the start.
func (f *floor) holdsFor(listed []listedRow) bool {
	if f.refusedBelow(listed) == f.refused {
		return true
	}
	f.reset()
	return false
}

func (f *floor) refusedBelow(listed []listedRow) (n int) {
	for _, l := range listed {
		if l.refused && l.seq < f.seq {
			n++
		}
	}
	return n
}

// noteRead takes a page that is durable, so that a crash cannot give its numbers out again.
func (f *floor) noteRead(page []row) {
	if len(page) > 0 {
		f.last = page[len(page)-1].seq
		f.awaited = min(f.awaited, f.last)
		f.unsettled += len(page)
	}
}

// writers returns the transactions that may have uncommitted rows in the table.
func (tx transaction) writers(ctx context.Context) ([]string, error) {
	const query = `
		SELECT CASE WHEN pid IS NULL THEN $2 ELSE virtualtransaction END FROM pg_locks
		WHERE relation = $1::text::regclass AND mode = 'RowExclusiveLock'
			AND database = (SELECT oid FROM pg_database WHERE datname = current_database())`
	args := []any{tx.table, preparedWriter}
	return collect(ctx, tx, query, args, func(rows *sql.Rows, name *string) error { return rows.Scan(name) })
}

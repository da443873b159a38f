package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
)

var (
	// catchingUp has new groups handle a backlog, one after another.
	catchingUp = &load{connect: (*contender).storeBacklog, turn: (*contender).catchUp}

	// loadingTables reads a compacted topic into memory again and again.
	loadingTables = &load{connect: (*contender).storeBacklog, turn: (*contender).loadTables}

	// totalling is paced with a group as the consumer. A message has arrived when its database transaction has
	// committed.
	totalling = &load{connect: (*contender).connectTotals, turn: (*contender).paceTotals, latency: true}
)

var errNoGroups = errors.New("this side has no groups")

// storeBacklog has the producers publish the workload's messages, and wait after each batch.
func (c *contender) storeBacklog(ctx context.Context) error {
	if err := c.connectProducers(ctx); err != nil {
		return err
	}
	return concurrently(c.clients, func(i int) error {
		p, share := c.producers[i], c.messages/c.clients
		for p.sent < share {
			c.send(ctx, i, min(c.batch, share-p.sent))
			if err := p.flush(ctx); err != nil {
				return err
			}
		}
		return nil
	})
}

// catchUp takes its rate from the first call of each group to the last, because a member joins only once in its life.
func (c *contender) catchUp(ctx context.Context) (t Turn, err error) {
	s, ok := c.driver.(streamer)
	if !ok {
		return t, errNoGroups
	}
	var handling time.Duration
	var handled int
	t.Load, err = c.timed(ctx, func() (int, error) {
		err := c.repeat(time.Now(), func() error {
			took, err := c.handleBacklog(ctx, s)
			handling += took
			handled += c.sent()
			return err
		})
		return handled, err
	})
	t.Load.Rate = float64(handled) / handling.Seconds()
	return t, err
}

// handleBacklog runs a new group until it has every byte that was sent. It returns the time since the first call.
func (c *contender) handleBacklog(ctx context.Context, s streamer) (took time.Duration, err error) {
	working, stop := context.WithCancel(ctx)
	defer stop()
	var began time.Time
	missing := c.sent() * c.size
	err = s.member(working, c.topic, func(values [][]byte) error {
		if began.IsZero() {
			began = time.Now()
		}
		for _, value := range values {
			missing -= len(value)
		}
		if missing <= 0 {
			took = time.Since(began)
			stop()
		}
		return nil
	})
	if err == nil && missing != 0 {
		err = fmt.Errorf("the group has missed %d bytes", missing)
	}
	return took, err
}

func (c *contender) loadTables(ctx context.Context) (t Turn, err error) {
	s, ok := c.driver.(streamer)
	if !ok {
		return t, errNoGroups
	}
	t.Load, err = c.timed(ctx, func() (loaded int, err error) {
		err = c.repeat(time.Now(), func() error {
			keys, err := s.loadTable(ctx, c.topic, c.sent())
			if err == nil && keys != c.sent() {
				return fmt.Errorf("wrote %d keys, but loaded %d", c.sent(), keys)
			}
			loaded += keys
			return err
		})
		return loaded, err
	})
	return t, err
}

// totals counts the messages of a topic in PostgreSQL.
type totals struct {
	db           *pgx.Conn
	topic        string
	transactions atomic.Int64
}

func (t *totals) add(ctx context.Context, messages int) error {
	t.transactions.Add(1)
	return pgx.BeginFunc(ctx, t.db, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, `INSERT INTO peers_totals VALUES ($1, $2)
			ON CONFLICT (topic) DO UPDATE SET messages = peers_totals.messages + $2`, t.topic, messages)
		return err
	})
}

// connectTotals uses the PostgreSQL that the variables PGHOST and so on name.
func (c *contender) connectTotals(ctx context.Context) error {
	s, ok := c.driver.(streamer)
	if !ok {
		return errNoGroups
	}
	db, err := pgx.Connect(ctx, "")
	if err != nil {
		return fmt.Errorf("%w: run this row under pg_virtualenv -o fsync=on", err)
	}
	c.onClose(db.Close)
	_, err = db.Exec(ctx, `CREATE TABLE IF NOT EXISTS peers_totals (topic text PRIMARY KEY, messages bigint)`)
	if err := cmp.Or(err, c.connectProducers(ctx)); err != nil {
		return err
	}
	c.totals = &totals{db: db, topic: c.topic}
	return c.addReader(ctx, time.Now(), func(ctx context.Context, see func([]byte)) error {
		return s.member(ctx, c.topic, func(values [][]byte) error {
			if err := c.totals.add(ctx, len(values)); err != nil {
				return err
			}
			for _, value := range values {
				see(value)
			}
			return nil
		})
	})
}

func (c *contender) paceTotals(ctx context.Context) (Turn, error) {
	c.totals.transactions.Store(0)
	t, err := c.pace(ctx)
	t.Transactions = int(c.totals.transactions.Load())
	return t, err
}

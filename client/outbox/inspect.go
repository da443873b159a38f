package outbox

import (
	"context"
	"database/sql"
	"fmt"
	"iter"
	"math"
	"time"
)

// TopicStatus counts the rows of one topic.
type TopicStatus struct {
	Topic   string
	Waiting int64     // rows that are neither published nor refused
	Oldest  time.Time // when the oldest of those was inserted; zero if there is none
	Refused int64     // rows that were set aside
}

// Status counts the rows of each topic that has any. It reads the whole table, which takes seconds for millions of rows.
func (t Table) Status(ctx context.Context, db *sql.DB) ([]TopicStatus, error) {
	q, err := t.queries()
	if err != nil {
		return nil, err
	}
	query := fmt.Sprintf(`
		SELECT topic, count(*) - count(refusal), min(CASE WHEN refusal IS NULL THEN %s END), count(refusal)
		FROM %s GROUP BY topic ORDER BY topic`, q.created, q.table)
	return inspect(ctx, q, db, query, nil, func(rows *sql.Rows, s *TopicStatus) error {
		var oldest sql.NullFloat64
		err := rows.Scan(&s.Topic, &s.Waiting, &oldest, &s.Refused)
		if oldest.Valid {
			s.Oldest = unixTime(oldest.Float64)
		}
		return err
	})
}

// inspect is collect in a transaction of its own. It also works on a replica.
func inspect[T any](
	ctx context.Context, q queries, db *sql.DB, query string, args []any, scan func(*sql.Rows, *T) error,
) (all []T, err error) {
	err = q.transact(ctx, db, func(ctx context.Context, tx transaction) (err error) {
		all, err = collect(ctx, tx, query, args, scan)
		return err
	})
	return all, err
}

// RefusedRow is a row that the relay has set aside. Its message is still in the table.
type RefusedRow struct {
	Seq       int64
	Topic     string
	CreatedAt time.Time
	Reason    string
}

// Filter selects refused rows. The zero value selects all.
type Filter struct {
	Topic string // only the rows of this topic, unless it is empty
	Seq   int64  // only the row with this number, unless it is 0
}

// matchesFilter is the condition for a Filter whose fields are $1 and $2.
const matchesFilter = `refusal IS NOT NULL AND $1 IN ('', topic) AND CAST($2 AS bigint) IN (0, seq)`

// Refused yields the rows that were set aside, by topic and then in their order. It ends after an error.
func (t Table) Refused(ctx context.Context, db *sql.DB, f Filter) iter.Seq2[RefusedRow, error] {
	return func(yield func(RefusedRow, error) bool) {
		if err := t.eachRefused(ctx, db, f, yield); err != nil {
			yield(RefusedRow{}, err)
		}
	}
}

func (t Table) eachRefused(ctx context.Context, db *sql.DB, f Filter, yield func(RefusedRow, error) bool) error {
	q, err := t.queries()
	if err != nil {
		return err
	}
	// It reads in pages, so that no transaction stays open while the caller is busy.
	query := fmt.Sprintf(`
		SELECT seq, topic, %s, refusal FROM %s WHERE %s AND (topic, seq) > ($3, $4)
		ORDER BY topic, seq LIMIT %d`, q.created, q.table, matchesFilter, pageRows)
	last := RefusedRow{Seq: math.MinInt64}
	for {
		page, err := inspect(ctx, q, db, query, []any{f.Topic, f.Seq, last.Topic, last.Seq}, scanRefused)
		if err != nil {
			return err
		}
		for _, last = range page {
			if !yield(last, nil) {
				return nil
			}
		}
		if len(page) < pageRows {
			return nil
		}
	}
}

func scanRefused(rows *sql.Rows, r *RefusedRow) error {
	var created float64
	err := rows.Scan(&r.Seq, &r.Topic, &created, &r.Reason)
	r.CreatedAt = unixTime(created)
	return err
}

// Retry makes refused rows wait again, and returns their number. The relay sets aside those that are refused again.
func (t Table) Retry(ctx context.Context, db *sql.DB, f Filter) (int64, error) {
	q, err := t.queries()
	if err != nil {
		return 0, err
	}
	var result sql.Result
	err = q.transact(ctx, db, func(ctx context.Context, tx transaction) (err error) {
		query := "UPDATE " + q.table + " SET refusal = NULL WHERE " + matchesFilter
		result, err = tx.conn.ExecContext(ctx, query, f.Topic, f.Seq)
		return err
	})
	if err != nil {
		return 0, err
	}
	return result.RowsAffected()
}

package outbox

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client/recordjson"
)

// This file has the relay's SQL. No statement locks a row for longer than it runs.

const (
	// A page has at most pageRows rows, and ends with the row that reaches pageBytes.
	pageRows  = 1000
	pageBytes = 8 << 20

	// queryTimeout ends a statement on a connection that has silently died.
	queryTimeout = 30 * time.Second

	maxRefusalChars = 1000
)

// row is a row of a known topic.
type row struct {
	seq     int64
	created float64 // seconds since 1970
	size    int64   // of the column message
	line    []byte  // that column; nil if it is larger than any valid one
}

func unixTime(seconds float64) time.Time { return time.UnixMicro(int64(math.Round(seconds * 1e6))) }

// checkRowSecurity fails if row-level security applies to the user. PostgreSQL would hide rows, or leave them undeleted,
// without an error. The setting row_security=off has a similar effect, but a pooler does not keep a session's settings.
func (q queries) checkRowSecurity(ctx context.Context, db rowReader) error {
	if q.rowSecurity == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	var active bool
	if err := db.QueryRowContext(ctx, q.rowSecurity, q.table).Scan(&active); err != nil {
		return explainMissingTable(err) // this is the first statement of every operation
	}
	if active {
		return fmt.Errorf("row-level security on %s can hide rows from this user: disable it, or give the user BYPASSRLS", q.table)
	}
	return nil
}

// explainMissingTable adds advice if PostgreSQL has not found the table. It reports the same error for a table that
// exists, because it skips those schemas of the search_path on which the user lacks USAGE.
func explainMissingTable(err error) error {
	const undefinedTable, invalidSchemaName = "42P01", "3F000"
	var coded interface{ SQLState() string } // the errors of pgx and of lib/pq
	missing := errors.As(err, &coded) && (coded.SQLState() == undefinedTable || coded.SQLState() == invalidSchemaName)
	if !missing {
		return err
	}
	return fmt.Errorf("%w; create the table with the SQL from millrace-gateway outbox schema, "+
		"or check the user's search_path and its USAGE right on the schema", err)
}

// write runs statements that change the table, and discards their connection if they fail. A connection can stay
// read-only for good: it keeps the default_transaction_read_only of its start, and its server after a failover.
func (q queries) write(ctx context.Context, db *sql.DB, statements func(*sql.Conn) error) error {
	conn, err := db.Conn(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	err = statements(conn)
	if err != nil && !q.keepConnections {
		_ = conn.Raw(func(any) error { return driver.ErrBadConn }) // database/sql closes it, and returns that error
	}
	return err
}

// waitingTopics returns the topics that have waiting rows. It visits one index entry for each, where DISTINCT would
// read all rows.
func (q queries) waitingTopics(ctx context.Context, db *sql.DB) ([]string, error) {
	if err := q.checkRowSecurity(ctx, db); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	query := fmt.Sprintf(`
		WITH RECURSIVE waiting_topics (name) AS (
			SELECT (SELECT topic FROM %[1]s WHERE refusal IS NULL ORDER BY topic LIMIT 1)
			UNION ALL
			SELECT (SELECT topic FROM %[1]s WHERE refusal IS NULL AND topic > name ORDER BY topic LIMIT 1)
			FROM waiting_topics WHERE name IS NOT NULL
		)
		SELECT name FROM waiting_topics WHERE name IS NOT NULL`, q.table)
	return collect(ctx, db, query, nil, func(rows *sql.Rows, topic *string) error { return rows.Scan(topic) })
}

// page returns the oldest waiting rows of a topic, or none while the topic has a refused row.
//
// It always reads from the start. A cursor would skip a row whose transaction commits after that of a later row.
func (q queries) page(ctx context.Context, db *sql.DB, topic string) ([]row, error) {
	noneRefused := "NOT EXISTS (SELECT 1 FROM " + q.table + " WHERE topic = $1 AND refusal IS NOT NULL)"
	return q.readRows(ctx, db, "refusal IS NULL AND "+noneRefused, topic)
}

// rowsWithNumbers returns a page of the rows with the given numbers, which ascend, whether they are waiting or refused.
func (q queries) rowsWithNumbers(ctx context.Context, db *sql.DB, topic string, seqs []int64) ([]row, error) {
	return q.readRows(ctx, db, q.seqInList+" AND seq BETWEEN $3 AND $4", topic, q.listOf(seqs), seqs[0], seqs[len(seqs)-1])
}

// list returns the oldest rows of a topic, waiting and refused ones, as of one moment. Each half reads its own index.
func (q queries) list(ctx context.Context, db *sql.DB, topic string, limit int) ([]listedRow, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	half := func(refusal string) string {
		return fmt.Sprintf(`SELECT * FROM (
			SELECT seq, %s AS created, refusal IS NOT NULL AS refused FROM %s
			WHERE topic = $1 AND refusal %s ORDER BY seq LIMIT (SELECT %d)
		) AS half`, q.created, q.table, refusal, limit)
	}
	query := fmt.Sprintf("%s UNION ALL %s ORDER BY seq LIMIT %d", half("IS NULL"), half("IS NOT NULL"), limit)
	return collect(ctx, db, query, []any{topic}, func(rows *sql.Rows, l *listedRow) error {
		return rows.Scan(&l.seq, &l.created, &l.refused)
	})
}

// listOf returns the argument of seqInList.
func (q queries) listOf(seqs []int64) string {
	numbers := make([]string, len(seqs))
	for i, seq := range seqs {
		numbers[i] = strconv.FormatInt(seq, 10)
	}
	return q.listStart + strings.Join(numbers, ",") + q.listEnd
}

// readRows returns a page of the oldest rows that meet a condition. The first of its arguments is the topic.
func (q queries) readRows(ctx context.Context, db *sql.DB, condition string, args ...any) ([]row, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	// The limit is a subquery to hide it from PostgreSQL's planner, which then prefers the index's order. Statistics
	// from before a burst would otherwise make it sort all of the topic's rows for each page.
	query := fmt.Sprintf(`
		SELECT seq, created, size, CASE WHEN size <= %d THEN message END
		FROM (
			SELECT *, sum(size) OVER (ORDER BY seq ROWS UNBOUNDED PRECEDING) - size AS bytes_before
			FROM (
				SELECT seq, %s AS created, %s AS size, message FROM %s
				WHERE topic = $1 AND %s
				ORDER BY seq LIMIT (SELECT %d)
			) AS oldest
		) AS summed
		WHERE bytes_before < %d ORDER BY seq`,
		recordjson.MaxLine, q.created, q.size, q.table, condition, pageRows, pageBytes)
	return collect(ctx, db, query, args, func(rows *sql.Rows, r *row) error {
		return rows.Scan(&r.seq, &r.created, &r.size, &r.line)
	})
}

// checkStrict fails if a topic has both a refused row and waiting rows.
func (q queries) checkStrict(ctx context.Context, db *sql.DB, topic string) error {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	query := fmt.Sprintf(`
		SELECT seq FROM %[1]s
		WHERE topic = $1 AND refusal IS NOT NULL AND EXISTS (SELECT 1 FROM %[1]s WHERE topic = $1 AND refusal IS NULL)
		ORDER BY seq LIMIT 1`, q.table)
	var seq int64
	err := db.QueryRowContext(ctx, query, topic).Scan(&seq)
	switch {
	case errors.Is(err, sql.ErrNoRows):
		return nil
	case err != nil:
		return fmt.Errorf("looking for refused rows: %w", err)
	}
	return fmt.Errorf("row %d was refused, and strict order stops the topic until that row is retried or deleted", seq)
}

// published identifies rows of one topic that the broker has stored.
type published struct {
	seqs []int64

	// newest is the latest time at which one of them was created. A later row with one of their numbers is another row:
	// a database that was restored, or has failed over to a replica that was behind, uses numbers again.
	newest float64
}

func (p *published) add(r *row) {
	p.seqs = append(p.seqs, r.seq)
	p.newest = max(p.newest, r.created)
}

func (q queries) delete(ctx context.Context, db *sql.DB, topic string, p published) error {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	first, last := int64(math.MaxInt64), int64(0)
	for _, seq := range p.seqs {
		first, last = min(first, seq), max(last, seq)
	}

	const rounding = 0.0001 // seconds that the time may have lost on its way from the database

	// Without the range, statistics from before a burst would make PostgreSQL compare all rows of the topic with the list.
	condition := fmt.Sprintf(`topic = $1 AND %s AND seq BETWEEN $3 AND $4 AND %s <= $5`, q.seqInList, q.created)
	args := []any{topic, q.listOf(p.seqs), first, last, p.newest + rounding}
	return q.write(ctx, db, func(conn *sql.Conn) error {
		result, err := conn.ExecContext(ctx, "DELETE FROM "+q.table+" WHERE "+condition, args...)
		if err != nil {
			return err
		}
		return q.checkEffect(ctx, conn, result, len(p.seqs), condition, args...)
	})
}

// rowReader is a connection or a transaction.
type rowReader interface {
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

// checkEffect fails if a statement has skipped rows, which the relay would otherwise handle again without end. It is
// normal that fewer rows than expected are affected, because another relay may have deleted some. So it looks for rows
// that still meet the condition unchanged.
func (q queries) checkEffect(ctx context.Context, db rowReader, result sql.Result, expected int, unchanged string, args ...any) error {
	affected, err := result.RowsAffected()
	if err != nil || affected == int64(expected) {
		return err
	}
	// Row-level security that was enabled meanwhile would hide the rows from the count too.
	if err := q.checkRowSecurity(ctx, db); err != nil {
		return err
	}
	var skipped int64
	if err := db.QueryRowContext(ctx, "SELECT count(*) FROM "+q.table+" WHERE "+unchanged, args...).Scan(&skipped); err != nil {
		return err
	}
	if skipped > 0 {
		return fmt.Errorf("the statement left rows of %s unchanged: look for a trigger or a rule", q.table)
	}
	return nil
}

// refusal is the reason to set a row aside.
type refusal struct {
	seq int64
	err error
}

// setAside records refusals in one transaction. They must be in the order of seq, so that two relays cannot deadlock.
func (q queries) setAside(ctx context.Context, db *sql.DB, topic string, refusals []refusal) error {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	return q.write(ctx, db, func(conn *sql.Conn) error {
		tx, err := conn.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		for _, r := range refusals {
			if err := q.recordRefusal(ctx, tx, topic, r); err != nil {
				return errors.Join(err, tx.Rollback())
			}
		}
		return tx.Commit()
	})
}

func (q queries) recordRefusal(ctx context.Context, tx *sql.Tx, topic string, r refusal) error {
	query := "UPDATE " + q.table + " SET refusal = $1 WHERE topic = $2 AND seq = $3"
	result, err := tx.ExecContext(ctx, query, refusalText(r.err), topic, r.seq)
	if err != nil {
		return err
	}
	return q.checkEffect(ctx, tx, result, 1, "topic = $1 AND seq = $2 AND refusal IS NULL", topic, r.seq)
}

// refusalText returns text that the database can store, although the error may quote any bytes of the message.
func refusalText(err error) string {
	text := fmt.Sprintf("%.*s", maxRefusalChars, err)
	return strings.ToValidUTF8(strings.ReplaceAll(text, "\x00", "\uFFFD"), "\uFFFD")
}

// collect runs a query and returns all of its rows.
func collect[T any](ctx context.Context, db *sql.DB, query string, args []any, scan func(*sql.Rows, *T) error) ([]T, error) {
	rows, err := db.QueryContext(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	var all []T
	for rows.Next() {
		var item T
		if err := scan(rows, &item); err != nil {
			return nil, err
		}
		all = append(all, item)
	}
	if err := rows.Err(); err != nil {
		return nil, err
	}
	return all, nil
}

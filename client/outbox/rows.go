package outbox

import (
	"context"
	"database/sql"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
)

// This file has the relay's SQL.

const (
	pageRows        = 1000 // at most
	maxRefusalChars = 1000
)

// row is a row of a known topic.
type row struct {
	seq     int64
	created float64 // seconds since 1970
	size    int64   // of the column message
	line    []byte  // that column; nil if it is larger than maxRowBytes

	unreadable error // why line could not be converted to UTF-8
}

func unixTime(seconds float64) time.Time { return time.UnixMicro(int64(math.Round(seconds * 1e6))) }

// fromFloor is the condition for the rows from the number $2 on. The subquery hides that number from PostgreSQL's
// planner, whose statistics know of no row so new.
const fromFloor = `seq >= (SELECT CAST($2 AS bigint))`

// page returns the oldest waiting rows of a topic, or none while the topic has a refused row.
func (tx transaction) page(ctx context.Context, room *room, topic string, floor int64) ([]row, error) {
	noneRefused := "NOT EXISTS (SELECT 1 FROM " + tx.table + " WHERE topic = $1 AND refusal IS NOT NULL)"
	return tx.readRows(ctx, room, "refusal IS NULL AND "+fromFloor+" AND "+noneRefused, topic, floor)
}

// rowsWithNumbers returns a page of the rows with the given numbers, which ascend, whether they are waiting or refused.
func (tx transaction) rowsWithNumbers(ctx context.Context, room *room, topic string, seqs []int64) ([]row, error) {
	condition := tx.seqInList + " AND seq BETWEEN $3 AND $4"
	return tx.readRows(ctx, room, condition, topic, tx.listOf(seqs), seqs[0], seqs[len(seqs)-1])
}

// list returns the oldest rows of a topic, waiting and refused ones, as of one moment. Each half reads its own index.
func (tx transaction) list(ctx context.Context, topic string, floor int64, limit int) ([]listedRow, error) {
	half := func(refusal string) string {
		return fmt.Sprintf(`SELECT * FROM (
			SELECT seq, %s AS created, refusal IS NOT NULL AS refused FROM %s
			WHERE topic = $1 AND refusal %s ORDER BY seq LIMIT (SELECT %d)
		) AS half`, tx.created, tx.table, refusal, limit)
	}
	waiting, refused := half("IS NULL AND "+fromFloor), half("IS NOT NULL")
	query := fmt.Sprintf("%s UNION ALL %s ORDER BY seq LIMIT %d", waiting, refused, limit)
	return collect(ctx, tx, query, []any{topic, floor}, func(rows *sql.Rows, l *listedRow) error {
		return rows.Scan(&l.seq, &l.created, &l.refused)
	})
}

// waitsBetween reports whether a topic has a waiting row with a number from first on, and below end.
func (tx transaction) waitsBetween(ctx context.Context, topic string, first, end int64) (bool, error) {
	query := fmt.Sprintf(`
		SELECT seq FROM %s WHERE topic = $1 AND refusal IS NULL AND %s AND seq < $3
		ORDER BY seq LIMIT 1`, tx.table, fromFloor)
	found, err := collect(ctx, tx, query, []any{topic, first, end}, func(*sql.Rows, *struct{}) error { return nil })
	return len(found) > 0, err
}

// listOf returns the argument of seqInList.
func (tx transaction) listOf(seqs []int64) string {
	numbers := make([]string, len(seqs))
	for i, seq := range seqs {
		numbers[i] = strconv.FormatInt(seq, 10)
	}
	return tx.listStart + strings.Join(numbers, ",") + tx.listEnd
}

// readRows returns a page of the oldest rows that meet a condition, whose arguments are the topic and further.
// If not even the oldest fits into the room, it returns none and sets room.needed.
func (tx transaction) readRows(ctx context.Context, room *room, condition, topic string, further ...any) ([]row, error) {
	args := append([]any{topic}, further...)
	cost := fmt.Sprintf("%d + CASE WHEN size <= %d THEN size ELSE 0 END", rowOverhead, maxRowBytes)
	// The limit is a subquery to hide it from PostgreSQL's planner, which then prefers the index's order. Statistics
	// from before a burst would otherwise make it sort all of the topic's rows for each page.
	query := fmt.Sprintf(`
		WITH oldest AS (
			SELECT seq, %[1]s AS created, %[2]s AS size, message FROM %[3]s
			WHERE topic = $1 AND %[4]s
			ORDER BY seq LIMIT (SELECT CAST($%[5]d AS bigint))
		)
		SELECT seq, created, size, CASE WHEN size <= %[7]d AND total <= $%[6]d THEN %[9]s END
		FROM (
			SELECT *, sum(%[8]s) OVER (ORDER BY seq ROWS UNBOUNDED PRECEDING) AS total FROM oldest
		) AS summed
		WHERE total - (%[8]s) <= $%[6]d ORDER BY seq`,
		tx.created, tx.size, tx.table, condition, len(args)+1, len(args)+2, maxRowBytes, cost, tx.storedMessage())
	limit := min(pageRows, room.bytes/rowOverhead)
	args = append(args, limit, room.bytes)
	page, err := collect(ctx, tx, query, args, func(rows *sql.Rows, r *row) error {
		return rows.Scan(&r.seq, &r.created, &r.size, &r.line)
	})
	if err != nil {
		return nil, err
	}
	if len(page) > 0 && page[0].cost() > room.bytes {
		room.needed = page[0].cost()
		return nil, nil
	}
	overflows := costOf(page) > room.bytes // the first row that does not fit has arrived without its message
	room.partial = overflows || int64(len(page)) == limit
	if overflows {
		page = page[:len(page)-1]
	}
	return tx.convertToUTF8(ctx, topic, page)
}

// makeDurable lets the commit of this transaction wait until the commits that it has seen are on disk. With
// synchronous_commit=off they are visible earlier. PostgreSQL flushes its log in order, but only for a transaction that
// has written to it, which locking a row does. It reports false if another relay has deleted that row meanwhile.
func (tx transaction) makeDurable(ctx context.Context, topic string, seq int64) (bool, error) {
	if tx.dialect != PostgreSQL {
		return true, nil
	}
	query := fmt.Sprintf(`
		SELECT CASE current_setting('synchronous_commit')
			WHEN 'off' THEN set_config('synchronous_commit', 'local', true) END
		FROM %s WHERE topic = $1 AND seq = $2 FOR UPDATE`, tx.table)
	locked, err := collect(ctx, tx, query, []any{topic, seq}, func(*sql.Rows, *struct{}) error { return nil })
	const insufficientPrivilege = "42501"
	if sqlState(err) == insufficientPrivilege {
		return false, fmt.Errorf("%w; grant the user UPDATE on %s, which locking a row needs", err, tx.table)
	}
	return len(locked) > 0, err
}

// stoppingRefusal returns the number of a topic's oldest refused row, if it has one and also has waiting rows.
func (tx transaction) stoppingRefusal(ctx context.Context, topic string, floor int64) ([]int64, error) {
	query := fmt.Sprintf(`
		SELECT seq FROM %[1]s
		WHERE topic = $1 AND refusal IS NOT NULL
			AND (SELECT seq FROM %[1]s WHERE topic = $1 AND refusal IS NULL AND %[2]s ORDER BY seq LIMIT 1) IS NOT NULL
		ORDER BY seq LIMIT 1`, tx.table, fromFloor)
	args := []any{topic, floor}
	return collect(ctx, tx, query, args, func(rows *sql.Rows, seq *int64) error { return rows.Scan(seq) })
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

func (tx transaction) delete(ctx context.Context, topic string, p published) error {
	first, last := int64(math.MaxInt64), int64(0)
	for _, seq := range p.seqs {
		first, last = min(first, seq), max(last, seq)
	}

	const rounding = 0.0001 // seconds that the time may have lost on its way from the database

	// Without the range, statistics from before a burst would make PostgreSQL compare all rows of the topic with the list.
	condition := fmt.Sprintf(`topic = $1 AND %s AND seq BETWEEN $3 AND $4 AND %s <= $5`, tx.seqInList, tx.created)
	args := []any{topic, tx.listOf(p.seqs), first, last, p.newest + rounding}
	result, err := tx.conn.ExecContext(ctx, "DELETE FROM "+tx.table+" WHERE "+condition, args...)
	if err != nil {
		return err
	}
	return tx.checkEffect(ctx, result, len(p.seqs), condition, args...)
}

// checkEffect fails if a statement has skipped rows, which the relay would otherwise handle again without end. It is
// normal that fewer rows than expected are affected, because another relay may have deleted some. So it looks for rows
// that still meet the condition unchanged.
func (tx transaction) checkEffect(
	ctx context.Context, result sql.Result, expected int, unchanged string, args ...any,
) error {
	affected, err := result.RowsAffected()
	if err != nil || affected == int64(expected) {
		return err
	}
	var skipped int64
	query := "SELECT count(*) FROM " + tx.table + " WHERE " + unchanged
	if err := tx.conn.QueryRowContext(ctx, query, args...).Scan(&skipped); err != nil {
		return err
	}
	if skipped > 0 {
		return fmt.Errorf("the statement left rows of %s unchanged: look for a trigger or a rule", tx.table)
	}
	return nil
}

// refusal is the reason to set a row aside.
type refusal struct {
	seq int64
	err error
}

// setAside records refusals. They must be in the order of seq, so that two relays cannot deadlock.
func (tx transaction) setAside(ctx context.Context, topic string, refusals []refusal) error {
	query := "UPDATE " + tx.table + " SET refusal = $1 WHERE topic = $2 AND seq = $3"
	for _, r := range refusals {
		result, err := tx.conn.ExecContext(ctx, query, refusalText(r.err), topic, r.seq)
		if err != nil {
			return err
		}
		const unchanged = "topic = $1 AND seq = $2 AND refusal IS NULL"
		if err := tx.checkEffect(ctx, result, 1, unchanged, topic, r.seq); err != nil {
			return err
		}
	}
	return nil
}

// refusalText returns ASCII, which a database of any encoding can store. The error may quote any bytes of the message.
func refusalText(err error) string {
	text := escapeToASCII(fmt.Sprintf("%.*s", maxRefusalChars, err))
	return text[:min(len(text), maxRefusalChars)]
}

// collect runs a query and returns all of its rows.
func collect[T any](
	ctx context.Context, tx transaction, query string, args []any, scan func(*sql.Rows, *T) error,
) ([]T, error) {
	rows, err := tx.conn.QueryContext(ctx, query, args...)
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

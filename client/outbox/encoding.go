package outbox

import (
	"bytes"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"unicode/utf8"
)

// A message is UTF-8, but a PostgreSQL database may store another encoding, and each session may ask for a third. The
// relay relies on neither default: it reads a row as it is stored, and lets PostgreSQL convert what is not ASCII.

// The values of getdatabaseencoding whose rows need no conversion. SQL_ASCII means that the encoding is unknown.
const (
	encodingUTF8    = "UTF8"
	encodingUnknown = "SQL_ASCII"
)

// storedMessage returns the expression for the bytes of the column message. In a UTF-8 database that is the column
// itself, because begin has given the session that encoding.
func (tx transaction) storedMessage() string {
	if tx.dialect != PostgreSQL || tx.encoding == encodingUTF8 {
		return "message"
	}
	return "convert_to(message, getdatabaseencoding())"
}

// errAmbiguousEncoding is for a row that package outbox may have written without escapes, as it does for the largest
// messages and did for all up to release 0.9.0. pgx stores such UTF-8 unconverted, so either reading could be wrong.
var errAmbiguousEncoding = errors.New(`the row may be UTF-8 or in the database's encoding: ` +
	`if it is in the database's encoding, put a space after "id":, and otherwise write its characters beyond ASCII as \u escapes`)

// errGone is for a row that another relay has deleted before this one could convert it.
var errGone = errors.New("the row was deleted while it was read")

// convertToUTF8 converts the rows of a page from the database's encoding. A row for which that fails is unreadable,
// and one that has vanished meanwhile is left out.
func (tx transaction) convertToUTF8(ctx context.Context, topic string, page []row) ([]row, error) {
	if tx.dialect != PostgreSQL || tx.encoding == encodingUTF8 || tx.encoding == encodingUnknown {
		return page, nil
	}
	var unconverted []*row
	for i := range page {
		r := &page[i]
		isASCII := !slices.ContainsFunc(r.line, func(b byte) bool { return b >= utf8.RuneSelf })
		switch {
		case isASCII:
		case bytes.HasPrefix(r.line, []byte(rowPrefix+`"`)) && utf8.Valid(r.line):
			r.unreadable = errAmbiguousEncoding
		default:
			r.unreadable = errGone // until it has been read again
			unconverted = append(unconverted, r)
		}
	}
	if len(unconverted) == 0 {
		return page, nil
	}
	// A failed conversion would otherwise abort the transaction.
	if _, err := tx.conn.ExecContext(ctx, "SAVEPOINT conversion"); err != nil {
		return nil, err
	}
	if err := tx.convertOrIsolate(ctx, topic, unconverted); err != nil {
		return nil, fmt.Errorf("converting rows %d to %d to UTF-8: %w", page[0].seq, page[len(page)-1].seq, err)
	}
	return slices.DeleteFunc(page, func(r row) bool { return r.unreadable == errGone }), nil
}

// convertOrIsolate converts rows whose numbers ascend. PostgreSQL does not say which row has a byte that the encoding
// leaves undefined, so the rows are converted again in halves, until each has succeeded or has failed alone.
func (tx transaction) convertOrIsolate(ctx context.Context, topic string, rows []*row) error {
	const untranslatableCharacter, invalidByteSequence = "22P05", "22021"
	failure := tx.convert(ctx, topic, rows)
	if state := sqlState(failure); state != untranslatableCharacter && state != invalidByteSequence {
		return failure
	}
	if _, err := tx.conn.ExecContext(ctx, "ROLLBACK TO SAVEPOINT conversion"); err != nil {
		return err
	}
	if len(rows) == 1 {
		rows[0].unreadable = failure
		return nil
	}
	half := len(rows) / 2
	if err := tx.convertOrIsolate(ctx, topic, rows[:half]); err != nil {
		return err
	}
	return tx.convertOrIsolate(ctx, topic, rows[half:])
}

// convert reads rows again, as UTF-8. Their numbers ascend.
func (tx transaction) convert(ctx context.Context, topic string, rows []*row) error {
	seqs := make([]int64, len(rows))
	for i, r := range rows {
		seqs[i] = r.seq
	}
	query := fmt.Sprintf(`
		SELECT seq, convert_to(message, 'UTF8') FROM %s
		WHERE topic = $1 AND %s AND seq BETWEEN $3 AND $4`, tx.table, tx.seqInList)
	args := []any{topic, tx.listOf(seqs), seqs[0], seqs[len(seqs)-1]}
	converted, err := collect(ctx, tx, query, args, func(rows *sql.Rows, r *row) error {
		return rows.Scan(&r.seq, &r.line)
	})
	if err != nil {
		return err
	}
	for _, r := range converted {
		i, _ := slices.BinarySearch(seqs, r.seq)
		rows[i].line, rows[i].unreadable = r.line, nil
	}
	return nil
}

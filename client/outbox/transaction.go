package outbox

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"time"
)

// queryTimeout ends a transaction on a connection that has silently died.
const queryTimeout = 30 * time.Second

// beginInPostgreSQL changes settings for one transaction only: the application or a pooler may share the session.
//
// Serializable reads would make the application's transactions fail. The timeout frees the locks of a relay that has
// vanished before its commit. Without row_security, a policy that appears after the check of begin causes an error.
const beginInPostgreSQL = `BEGIN ISOLATION LEVEL READ COMMITTED;
	SET LOCAL idle_in_transaction_session_timeout = '20s';
	SET LOCAL row_security = off`

var errReadOnly = errors.New("the database is read-only, so new rows may be on another server: connect to the primary")

// transaction has the only connection on which statements run. It must not wait for anything but the database.
type transaction struct {
	queries
	conn *sql.Conn

	// Only PostgreSQL has these.
	incarnation string // changes with the server, TRUNCATE and RESTART, after which numbers can be used again
	roundTrip   time.Duration
	readOnly    bool
	encoding    string // of the database
}

// work is the content of a transaction.
type work func(context.Context, transaction) error

// onPrimary is transact for the relay, which must see new rows and be able to delete them.
func (q queries) onPrimary(ctx context.Context, db *sql.DB, statements work) error {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	return q.transact(ctx, db, func(ctx context.Context, tx transaction) error {
		if tx.readOnly {
			return errReadOnly
		}
		return statements(ctx, tx)
	})
}

// transact runs statements on one connection: in PostgreSQL as a transaction, and in SQLite one by one.
func (q queries) transact(ctx context.Context, db *sql.DB, statements work) error {
	conn, err := db.Conn(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	tx := transaction{queries: q, conn: conn}
	if q.dialect == SQLite { // its connections are kept, because a database in memory ends with them
		return statements(ctx, tx)
	}

	// After a failure the connection is discarded, because it may be tied to a server that is no longer the primary.
	// That happens without a rollback, so that a pooler discards its own connection to that server too.
	committed := false
	defer func() {
		if !committed {
			_ = conn.Raw(func(any) error { return driver.ErrBadConn }) // database/sql closes it, and returns that error
		}
	}()
	if err := tx.begin(ctx); err != nil {
		return err
	}
	if err := statements(ctx, tx); err != nil {
		return err
	}
	_, err = conn.ExecContext(ctx, "COMMIT")
	committed = err == nil
	return err
}

// begin fails if row-level security applies to the user. PostgreSQL would hide rows, or leave them undeleted, without
// an error. In a UTF-8 database it also makes this transaction use UTF-8, whatever the session's default.
func (tx *transaction) begin(ctx context.Context) error {
	started := time.Now()
	if _, err := tx.conn.ExecContext(ctx, beginInPostgreSQL); err != nil {
		return err
	}
	tx.roundTrip = time.Since(started)
	const query = `SELECT row_security_active($1::text), current_setting('transaction_read_only')::boolean,
		CASE getdatabaseencoding() WHEN 'UTF8' THEN set_config('client_encoding', 'UTF8', true)
			ELSE getdatabaseencoding()::text END,
		concat(date_part('epoch', pg_postmaster_start_time()), ' ', pg_relation_filenode($1::text::regclass),
			' ', pg_relation_filenode(pg_get_serial_sequence($1::text, 'seq')::regclass))`
	var rowSecurity bool
	answer := tx.conn.QueryRowContext(ctx, query, tx.table)
	if err := answer.Scan(&rowSecurity, &tx.readOnly, &tx.encoding, &tx.incarnation); err != nil {
		return explainMissingTable(err)
	}
	if rowSecurity {
		return fmt.Errorf("row-level security on %s can hide rows from this user: "+
			"disable it, or give the user BYPASSRLS", tx.table)
	}
	return nil
}

// explainMissingTable adds advice if PostgreSQL has not found the table. It reports the same error for a table that
// exists, because it skips those schemas of the search_path on which the user lacks USAGE.
func explainMissingTable(err error) error {
	const undefinedTable, invalidSchemaName = "42P01", "3F000"
	if state := sqlState(err); state != undefinedTable && state != invalidSchemaName {
		return err
	}
	return fmt.Errorf("%w; create the table with the SQL from millrace-gateway outbox schema, "+
		"or check the user's search_path and its USAGE right on the schema", err)
}

// sqlState returns the code of an error from PostgreSQL, or "".
func sqlState(err error) string {
	var coded interface{ SQLState() string } // the errors of pgx and of lib/pq
	if !errors.As(err, &coded) {
		return ""
	}
	return coded.SQLState()
}

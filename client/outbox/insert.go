package outbox

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
)

// Statement inserts one message into an outbox. Run it in the application's transaction. With Bun, whose own
// methods have other placeholders, run it with tx.Tx.ExecContext.
type Statement struct {
	SQL  string
	Args []any
	ID   string // the message's ID, with which its job can be found once it is published
}

// Add inserts a message into DefaultTable, in PostgreSQL or SQLite. exec is a method of the application's transaction:
// ExecContext with database/sql or Bun, or Exec with pgx. Add recognizes Bun's method and uses its placeholders; if you
// wrap that method, pass tx.Tx.ExecContext instead. See Table.Insert for the rules, and for other tables.
func Add[Result any](ctx context.Context, exec func(context.Context, string, ...any) (Result, error), m client.Message) error {
	insert, err := Insert(m)
	if err != nil {
		return err
	}
	if isMethodOfBun(exec) {
		insert.SQL = strings.Replace(insert.SQL, placeholders, "(?, ?)", 1)
	}
	_, err = exec(ctx, insert.SQL, insert.Args...)
	return err
}

const placeholders = "($1, $2)"

// methodsOfBun have the signature of database/sql's, but drop the arguments of a statement that has no "?".
var methodsOfBun = []string{
	"github.com/uptrace/bun.Tx.ExecContext-fm",
	"github.com/uptrace/bun.IDB.ExecContext-fm",
	"github.com/uptrace/bun.Conn.ExecContext-fm",
	"github.com/uptrace/bun.(*DB).ExecContext-fm",
}

// isMethodOfBun goes by the name of a method value. Trying a statement would not do: a failure aborts the transaction.
func isMethodOfBun(exec any) bool {
	name := runtime.FuncForPC(reflect.ValueOf(exec).Pointer()).Name()
	return slices.Contains(methodsOfBun, name)
}

// Insert is Table.Insert for DefaultTable, in PostgreSQL or SQLite.
func Insert(m client.Message) (Statement, error) { return Table{}.Insert(m) }

// Insert returns the statement that adds a message to the table. It calls neither the database nor the broker, so a
// client's interceptors do not run. A message without an ID gets a random one. Delay and TTL count from now, and
// not from the time at which the relay publishes the message.
//
// It refuses a message that no topic would accept. The relay sets a row aside if its own topic refuses it.
func (t Table) Insert(m client.Message) (Statement, error) {
	q, err := t.queries()
	if err != nil {
		return Statement{}, err
	}
	if m.ID == "" {
		m.ID = randomID()
	}
	line, err := encode(m, time.Now())
	if err != nil {
		return Statement{}, fmt.Errorf("outbox: %w", err)
	}
	sql := "INSERT INTO " + q.table + " (topic, message) VALUES " + placeholders
	return Statement{SQL: sql, Args: []any{m.Topic, line}, ID: m.ID}, nil
}

const idBytes = 16

func randomID() string {
	var id [idBytes]byte
	rand.Read(id[:]) // it never fails
	return hex.EncodeToString(id[:])
}

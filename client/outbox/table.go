package outbox

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
)

// DefaultTable is the name of a Table that has none.
const DefaultTable = "millrace_outbox"

// Dialect is the kind of a database.
type Dialect int

// The supported databases.
const (
	PostgreSQL Dialect = iota
	SQLite
)

// Table identifies an outbox. The zero value is DefaultTable in PostgreSQL.
type Table struct {
	// Name is TABLE, or in PostgreSQL also SCHEMA.TABLE. Each part has up to 55 lowercase ASCII letters, digits and
	// underscores, and does not begin with a digit.
	Name    string
	Dialect Dialect
}

// Schema returns the SQL statements that create the table and its indexes, unless they exist.
func (t Table) Schema() (string, error) {
	q, err := t.queries()
	if err != nil {
		return "", err
	}
	return fmt.Sprintf(q.createTable+createIndexes, q.table, q.indexPrefix), nil
}

// The index of waiting rows begins with the topic, so that reading one topic never scans the backlog of another.
const createIndexes = `CREATE INDEX IF NOT EXISTS "%[2]s_waiting" ON %[1]s (topic, seq) WHERE refusal IS NULL;
CREATE INDEX IF NOT EXISTS "%[2]s_refused" ON %[1]s (topic, seq) WHERE refusal IS NOT NULL;
`

// syntax is what differs between dialects.
type syntax struct {
	createTable string
	created     string // created_at in seconds since 1970
	size        string // the bytes of message
	seqInList   string // whether seq is in $2, which is a list of numbers between listStart and listEnd
	listStart   string
	listEnd     string
}

var dialects = map[Dialect]syntax{
	PostgreSQL: {
		// The primary key begins with the topic too: given an index on seq alone, the planner would use it for ORDER BY.
		// Every read passes the index entries of deleted rows until a vacuum removes them. By default that would wait
		// for a fifth of a large table.
		createTable: `CREATE TABLE IF NOT EXISTS %[1]s (
    seq        bigint      GENERATED ALWAYS AS IDENTITY,
    topic      text        NOT NULL,
    message    text        NOT NULL,
    created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    refusal    text,
    PRIMARY KEY (topic, seq)
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000);
`,
		created:   `date_part('epoch', created_at)`,
		size:      `octet_length(message)`,
		seqInList: `seq = ANY($2::bigint[])`,
		listStart: "{",
		listEnd:   "}",
	},
	SQLite: {
		// AUTOINCREMENT keeps SQLite from reusing the numbers of deleted rows.
		createTable: `CREATE TABLE IF NOT EXISTS %[1]s (
    seq        INTEGER PRIMARY KEY AUTOINCREMENT,
    topic      TEXT    NOT NULL,
    message    TEXT    NOT NULL,
    created_at TEXT    NOT NULL DEFAULT (strftime('%%Y-%%m-%%dT%%H:%%M:%%fZ', 'now')),
    refusal    TEXT
);
`,
		created:   `coalesce(round((julianday(created_at) - 2440587.5) * 86400, 3), 0)`, // that day is 1970-01-01
		size:      `length(CAST(message AS BLOB))`,
		seqInList: `seq IN (SELECT value FROM json_each($2))`,
		listStart: "[",
		listEnd:   "]",
	},
}

// queries has the parts of the SQL for one table. The placeholders of a statement first appear in the order of their
// numbers, because SQLite takes $1 for a name, and numbers names as it meets them.
type queries struct {
	syntax
	dialect     Dialect
	table       string // quoted
	indexPrefix string
}

// tableName leaves room for the suffix of an index within PostgreSQL's 63 bytes.
var tableName = regexp.MustCompile(`^(?:([a-z_][a-z0-9_]{0,54})\.)?([a-z_][a-z0-9_]{0,54})$`)

func (t Table) queries() (queries, error) {
	dialect, known := dialects[t.Dialect]
	if !known {
		return queries{}, fmt.Errorf("outbox: unknown dialect %d", t.Dialect)
	}
	name := cmp.Or(t.Name, DefaultTable)
	parts := tableName.FindStringSubmatch(name)
	if parts == nil {
		return queries{}, fmt.Errorf("outbox: invalid table name %q: use TABLE or SCHEMA.TABLE, each of up to 55 lowercase letters, digits and underscores, and not beginning with a digit", name)
	}
	schema, table := parts[1], parts[2]
	if schema != "" && t.Dialect == SQLite {
		return queries{}, fmt.Errorf("outbox: invalid table name %q: a table in SQLite has no schema", name)
	}
	quoted := `"` + strings.ReplaceAll(name, ".", `"."`) + `"`
	return queries{syntax: dialect, dialect: t.Dialect, table: quoted, indexPrefix: table}, nil
}

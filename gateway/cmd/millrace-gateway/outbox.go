package main

import (
	"context"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"io"

	"github.com/millrace-mq/millrace/client/outbox"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

// outboxCommands are in this program because the broker links no database driver.
var outboxCommands = []cli.Command{outboxSchema, outboxRelay, outboxRefused, outboxRetry}

const (
	program             = "millrace-gateway"
	databaseURLVariable = "MILLRACE_DATABASE_URL"
)

const databaseHelp = "# The database\n" +
	"The file or the variable holds a PostgreSQL connection string, such as " +
	"postgres://relay:PASSWORD@db.example.com/shop?sslmode=verify-full. Variables such as PGPASSWORD supply what it leaves out.\n"

var outboxSchema = cli.Command{
	Program: program,
	Name:    "outbox schema",
	Offline: true,
	Summary: "Print the SQL that creates the table of an outbox",
	Help: "Add the statements to your application's migrations. They change nothing if the table exists.\n" +
		"Only a Go program can relay from SQLite, with the package client/outbox.\n",
	Examples: "millrace-gateway outbox schema > migration.sql # for PostgreSQL\n" +
		"millrace-gateway outbox schema --table shop.outbox # another table, in the schema shop",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var table outbox.Table
		tableVar(fs, &table)
		dialect := cli.ChoiceVar(fs, "dialect", "postgres", "`DATABASE` to write for: postgres or sqlite", "sqlite")
		return func(_ context.Context, c *cli.Call) error {
			if *dialect == "sqlite" {
				table.Dialect = outbox.SQLite
			}
			schema, err := table.Schema()
			if err != nil {
				return cli.Usagef("%w", err)
			}
			_, err = io.WriteString(c.Stdout, schema)
			return err
		}
	},
}

var outboxRefused = cli.Command{
	Program:  program,
	Name:     "outbox refused",
	Offline:  true,
	Summary:  "List the rows of an outbox that the relay has set aside, with their reasons",
	Help:     databaseHelp + "# Output\n" + `With -o json, one line per row: {"seq","topic","created_at","reason"}.`,
	Examples: "millrace-gateway outbox refused --database-url-file db.url --topic sales # those of one topic",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		database, filter := databaseFlags(fs), filterFlags(fs)
		return database.use(func(ctx context.Context, c *cli.Call, db *sql.DB) error {
			rows := c.Rows("seq", "topic", "created_at", "reason")
			for row, err := range database.table.Refused(ctx, db, *filter) {
				if err != nil {
					return errors.Join(err, rows.Flush())
				}
				rows.Add(row.Seq, row.Topic, recordjson.TimeText(row.CreatedAt), row.Reason)
			}
			return rows.Flush()
		})
	},
}

var outboxRetry = cli.Command{
	Program: program,
	Name:    "outbox retry",
	Offline: true,
	Summary: "Let the relay publish the rows of an outbox that it has set aside",
	Help: "First remove the cause that outbox refused shows, or the relay sets the rows aside again.\n" + databaseHelp +
		"# Output and exit codes\n" + `With -o json: {"retried"}. The exit code is 3 if --seq matches no refused row.`,
	Examples: "millrace-gateway outbox retry --database-url-file db.url # all refused rows\n" +
		"millrace-gateway outbox retry --database-url-file db.url --seq 1017 # one",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		database, filter := databaseFlags(fs), filterFlags(fs)
		return database.use(func(ctx context.Context, c *cli.Call, db *sql.DB) error {
			// An unset variable in a script must not retry every row.
			if cli.Given(fs, "seq") && filter.Seq < 1 {
				return cli.Usagef("outbox retry: --seq must be at least 1")
			}
			retried, err := database.table.Retry(ctx, db, *filter)
			if err != nil {
				return err
			}
			if retried == 0 && filter.Seq != 0 {
				return cli.WithCode(cli.ExitNotFound, fmt.Errorf("no refused row matches --seq %d", filter.Seq))
			}
			return c.Object(map[string]int64{"retried": retried}, func(w io.Writer) {
				fmt.Fprintf(w, "%s will be retried\n", cli.Plural(int(retried), "row"))
			})
		})
	},
}

func tableVar(fs *flag.FlagSet, table *outbox.Table) {
	fs.StringVar(&table.Name, "table", outbox.DefaultTable, "`NAME` of the table, or SCHEMA.NAME")
}

func filterFlags(fs *flag.FlagSet) *outbox.Filter {
	var f outbox.Filter
	fs.StringVar(&f.Topic, "topic", "", "only the rows for `TOPIC`")
	fs.Int64Var(&f.Seq, "seq", 0, "only the row with this `NUMBER`")
	return &f
}

// outboxDatabase has the flags that locate an outbox.
type outboxDatabase struct {
	urlFile string
	table   outbox.Table
}

func databaseFlags(fs *flag.FlagSet) *outboxDatabase {
	var d outboxDatabase
	fs.StringVar(&d.urlFile, "database-url-file", "", "read the database's connection string from `FILE`, instead of the variable "+databaseURLVariable)
	tableVar(fs, &d.table)
	return &d
}

// use returns a command that runs work with the database.
func (d *outboxDatabase) use(work func(context.Context, *cli.Call, *sql.DB) error) cli.RunFunc {
	return func(ctx context.Context, c *cli.Call) error {
		if _, err := d.table.Schema(); err != nil {
			return cli.Usagef("%w", err)
		}
		db, err := d.open(c)
		if err != nil {
			return cli.WithCode(cli.ExitConfig, err)
		}
		return errors.Join(work(ctx, c, db), db.Close())
	}
}

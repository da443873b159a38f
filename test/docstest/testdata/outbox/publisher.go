// This is the program around the Go blocks of the outbox's guide. Its argument names a library.
package main

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/uptrace/bun"
	"github.com/uptrace/bun/dialect/pgdialect"
	"github.com/uptrace/bun/driver/pgdriver"
	_ "modernc.org/sqlite"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/outbox"
)

// go pgx

// go bun

func openSQLite() (*sql.DB, error) {
	// go sqlite
	return db, err
}

func main() {
	ctx, url := context.Background(), os.Getenv("DATABASE_URL")
	switch os.Args[1] {
	case "pgx":
		db := must(pgxpool.New(ctx, url))
		serve(func(id int) error { return pgxOrder(ctx, db, id, id) })
	case "bun":
		db := bun.NewDB(sql.OpenDB(pgdriver.NewConnector(pgdriver.WithDSN(url))), pgdialect.New())
		addInEveryWay(ctx, db)
		serve(func(id int) error { return bunOrder(ctx, db, id, id) })
	case "sqlite":
		readThenWrite(ctx, must(openSQLite()))
	}
}

func serve(placeOrder func(id int) error) {
	for {
		var id int
		if _, err := fmt.Scan(&id); err != nil {
			return
		}
		if err := placeOrder(id); err != nil {
			fmt.Fprintln(os.Stderr, err)
			fmt.Println("failed")
			continue
		}
		fmt.Println("placed")
	}
}

// addInEveryWay gives Add the methods that the guide does not show.
func addInEveryWay(ctx context.Context, db *bun.DB) {
	conn := must(db.Conn(ctx))
	defer conn.Close()
	tx := must(db.BeginTx(ctx, nil))
	defer tx.Rollback()
	type exec = func(context.Context, string, ...any) (sql.Result, error)
	for _, method := range []exec{
		db.ExecContext, conn.ExecContext, asIDB(tx).ExecContext, tx.Tx.ExecContext, asIConn(tx.Tx).ExecContext,
	} {
		check(outbox.Add(ctx, method, client.Message{Topic: "audit", Value: []byte(`it's \? or ?0 or $1`)}))
	}
	check(tx.Commit())
}

//go:noinline
func asIDB(db bun.IDB) bun.IDB { return db }

//go:noinline
func asIConn(conn bun.IConn) bun.IConn { return conn }

// readThenWrite has a second writer, such as the relay, start between the read and the write of a transaction.
func readThenWrite(ctx context.Context, db *sql.DB) {
	must(db.Exec(must(outbox.Table{Dialect: outbox.SQLite}.Schema())))
	sale := client.Message{Topic: "sales"}
	check(outbox.Add(ctx, db.ExecContext, sale))

	tx := must(db.Begin())
	var rows int
	check(tx.QueryRow("SELECT count(*) FROM millrace_outbox").Scan(&rows))
	deleted := make(chan error)
	go func() {
		_, err := db.Exec("DELETE FROM millrace_outbox")
		deleted <- err
	}()
	time.Sleep(200 * time.Millisecond) // nothing shows that the other writer is waiting
	check(outbox.Add(ctx, tx.ExecContext, sale))
	check(tx.Commit())
	check(<-deleted)
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

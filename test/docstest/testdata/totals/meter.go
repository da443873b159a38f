// This is the program around the block "go totals" of docs/applications/groups.md.
package main

import (
	"cmp"
	"context"
	"errors"
	"log"
	"os"
	"os/signal"
	"strconv"
	"syscall"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/millrace-mq/millrace/client"
)

// go totals

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	c, err := client.Open(ctx, os.Getenv("MILLRACE_ADDR"))
	check(err)
	defer c.Close()
	db, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	check(err)
	check(meter(ctx, c, db))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

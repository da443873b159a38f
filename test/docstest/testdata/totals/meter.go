// This is the program around the block "go totals" of docs/applications/groups.md.
package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"log"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/millrace-mq/millrace/client"
)

// go totals

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	c, err := client.Open(ctx, os.Getenv("MILLRACE_ADDR"), client.InterceptGroups(variant))
	check(err)
	defer c.Close()
	db, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	check(err)
	check(meter(ctx, c, db))
}

// variant changes the handler as the program's argument says.
func variant(next client.GroupHandler) client.GroupHandler {
	name := os.Args[len(os.Args)-1]
	return func(ctx context.Context, records []*client.Record) error {
		switch name {
		case "fixed":
			for _, rec := range records {
				if string(rec.Value) == "one" {
					rec.Value = []byte("1")
				}
			}
		case "freezes":
			name = ""
			freeze()
			// A real member's transaction races with the end of its context. This one always wins.
			err := next(context.WithoutCancel(ctx), records)
			log.Print("after the freeze: ", err)
			return err
		}
		return next(ctx, records)
	}
}

func freeze() {
	woken := make(chan os.Signal, 1)
	signal.Notify(woken, syscall.SIGCONT)
	log.Print("freezing")
	check(syscall.Kill(os.Getpid(), syscall.SIGSTOP))
	<-woken
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

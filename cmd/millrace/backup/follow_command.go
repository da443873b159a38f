package backup

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime/debug"
	"time"

	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/serve"
	"github.com/millrace-mq/millrace/internal/logqueue"
	"github.com/millrace-mq/millrace/internal/memlimit"
)

const followHelp = "# Continuous backups\n" +
	"With --follow STORE instead of FILE, it runs until it is stopped and stores what is new every few seconds. " +
	"restore and topics restore can then return to any of these points.\n" +
	"STORE is a directory, or s3://BUCKET/PREFIX if the command is run with millrace-gateway. It reads back what it " +
	"stores, continues where it stopped, and outlasts failures of the broker and of the store.\n"

// followOptions are those of a continuous backup.
type followOptions struct {
	follow    string // the store; empty = write one archive
	every     time.Duration
	keep      time.Duration // 0 = forever
	fullEvery time.Duration
	newChain  bool
	http      string

	verifyEvery time.Duration // 0 = never
	verifyRate  int64         // bytes per second
}

const shortestRound = 100 * time.Millisecond

func (o *followOptions) define(fs *flag.FlagSet) {
	fs.StringVar(&o.follow, "follow", "", "back up continuously into `STORE`")
	cli.DurationVar(fs, &o.every, "every", 5*time.Second, "with --follow, store a point every `DURATION`")
	cli.DurationVar(fs, &o.keep, "keep", 7*24*time.Hour, "with --follow, keep the points of the last `DURATION`; 0 = all")
	cli.DurationVar(fs, &o.fullEvery, "full-every", 24*time.Hour, "with --follow, begin a chain with a full copy every `DURATION`")
	fs.BoolVar(&o.newChain, "new-chain", false, "with --follow, begin a chain with a full copy now")
	cli.DurationVar(fs, &o.verifyEvery, "verify-every", time.Hour, "with --follow, pause for `DURATION` between passes that verify the current chain; 0 = only read back new points")
	perSecondVar(fs, &o.verifyRate, "verify-rate", 1<<20, "with --follow, read at most `SIZE` per second in those passes")
	fs.StringVar(&o.http, "http", "", "with --follow, serve /metrics at `ADDRESS`")
}

// check refuses flags that contradict each other. file has the argument FILE, if it is given.
func (o *backupOptions) check(fs *flag.FlagSet, file []string) error {
	if (o.follow == "") == (len(file) == 0) {
		return cli.Usagef("backup: give either FILE or --follow STORE")
	}
	// Some flags are only for a single backup, and others only for --follow.
	refusedFlags, why := []string{"topic", "allow-damage", "survivor"}, "cannot be combined with"
	if o.follow == "" {
		refusedFlags, why = []string{"every", "keep", "full-every", "new-chain", "verify-every", "verify-rate", "http"}, "needs"
	}
	for _, name := range refusedFlags {
		if cli.Given(fs, name) {
			return cli.Usagef("backup: --%s %s --follow", name, why)
		}
	}
	if o.every < shortestRound || o.fullEvery < o.every {
		return cli.Usagef("backup: --every must be at least %s, and at most --full-every", shortestRound)
	}
	if o.verifyRate <= 0 {
		return cli.Usagef("backup: --verify-rate must be above 0; --verify-every 0 turns the passes off")
	}
	return nil
}

// follow runs a continuous backup of the source from into the store o.follow until ctx ends. Meanwhile it limits the
// process's memory, answers systemd's watchdog, and serves metrics if --http is given. name is the source's path or
// addresses, which tell it from a clone that has the same ID.
func follow(ctx context.Context, c *cli.Call, from source, name string, o *backupOptions) (err error) {
	stopWatchdog := serve.StartWatchdog(c.Getenv, func(err error) { warn(c, "%v", err) })
	defer stopWatchdog()
	store, err := openStore(ctx, c, o.follow)
	if err != nil {
		return err
	}
	defer limitMemory(c)()
	f := &follower{c: c, o: *o, store: store, source: from, writer: writerOf(name)}
	f.metrics.log = logqueue.Of(c.Stderr)
	backupstore.Monitor(ctx, &f.metrics)
	if o.http != "" {
		socket, failed := net.Listen("tcp", o.http)
		if failed != nil {
			return cli.WithCode(cli.ExitConfig, fmt.Errorf("--http: %w", failed))
		}
		routes := http.NewServeMux()
		routes.Handle("GET /metrics", &f.metrics)
		server := &http.Server{Handler: routes, ReadTimeout: 10 * time.Second, WriteTimeout: 10 * time.Second}
		go func() { _ = server.Serve(socket) }() // a failure shows as a target that is down
		defer func() { err = errors.Join(err, server.Close()) }()
	}
	return f.run(ctx)
}

// limitMemory makes the garbage collector keep within what a store needs, and within the container, until the returned
// function is called. A limit that the operator has set stays.
func limitMemory(c *cli.Call) (undo func()) {
	if c.Getenv("GOMEMLIMIT", "") != "" {
		return func() {}
	}
	before := debug.SetMemoryLimit(min(backupstore.Memory, memlimit.Current()))
	return func() { debug.SetMemoryLimit(before) }
}

func openStore(ctx context.Context, c *cli.Call, location string) (backupstore.Store, error) {
	store, err := backupstore.Open(ctx, location, func(err error) { warn(c, "%v", err) })
	if err != nil {
		return nil, cli.WithCode(cli.ExitUsage, err)
	}
	return store, nil
}

// isInside reports whether the directory of a store, which need not exist yet, is dir or lies below it, following
// symbolic links. It is used for a warning only, so it returns false if it cannot tell, and for a URL.
func isInside(store, dir string) bool {
	outer, statErr := os.Stat(dir)
	name, err := filepath.Abs(store)
	if statErr != nil || err != nil || backupstore.IsURL(store) {
		return false
	}
	for ; name != filepath.Dir(name); name = filepath.Dir(name) {
		if target, err := filepath.EvalSymlinks(name); err == nil {
			name = target
		}
		if info, err := os.Stat(name); err == nil && os.SameFile(info, outer) {
			return true
		}
	}
	return false
}

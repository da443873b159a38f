package main

import (
	"context"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"runtime/debug"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/outbox"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/serve"
)

var outboxRelay = cli.Command{
	Program: program,
	Name:    "outbox relay",
	Summary: "Publish the rows of an outbox in PostgreSQL",
	Help: "# Rules\n" +
		"It runs until it is stopped, and outlasts failures of the broker and of the database. It deletes each row once " +
		"its message is durable. Several relays can serve one table.\n" +
		"A row that is invalid, or that its topic refuses, is set aside: see outbox refused and outbox retry. Any other " +
		"error pauses only that topic. The relay creates neither the table nor topics, and the rows of a missing topic wait.\n" +
		databaseHelp +
		"It waits 5 s for each host, or connect_timeout up to 10 s, and ignores load_balance_hosts and TCP settings such as keepalives.\n" +
		"The database's user needs SELECT, UPDATE and DELETE on the table, and USAGE on its schema. The broker's user needs the rights write and describe on the topics.\n",
	Examples: "millrace-gateway outbox relay --database-url-file db.url # to the local broker\n" +
		"millrace-gateway outbox relay --database-url-file db.url --http 127.0.0.1:7659 # with metrics and health",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		r := relayCommand{database: databaseFlags(fs)}
		fs.BoolVar(&r.options.Strict, "strict", false, "stop a whole topic while it has a refused row; by default only the later rows with its key wait")
		cli.DurationVar(fs, &r.options.PollInterval, "poll", outbox.DefaultPollInterval, "look for new rows every `DURATION`")
		fs.StringVar(&r.http, "http", off, "serve /livez, /healthz and /metrics at `ADDRESS`")
		cli.DurationVar(fs, &r.maxAge, "max-age", 5*time.Minute, "report as unhealthy a row that has waited for longer than `DURATION`")
		r.newLog = logFlags(fs)
		return r.database.use(r.run)
	},
}

// relayMemory keeps garbage from doubling what the relay's own limits allow.
const relayMemory = 256 << 20

// relayCommand has the flags of outbox relay.
type relayCommand struct {
	database *outboxDatabase
	options  outbox.RelayOptions
	http     string
	maxAge   time.Duration
	newLog   func() *slog.Logger
}

func (r *relayCommand) run(ctx context.Context, c *cli.Call, db *sql.DB) (err error) {
	if r.options.PollInterval <= 0 || r.maxAge <= 0 {
		return cli.Usagef("outbox relay: --poll and --max-age must be above 0")
	}
	login, err := c.Login()
	if err != nil {
		return err
	}
	log := r.newLog()
	if c.Getenv("GOMEMLIMIT", "") == "" {
		debug.SetMemoryLimit(relayMemory)
	}
	stopWatchdog := serve.StartWatchdog(c.Getenv, func(err error) { log.Warn("cannot notify the service manager", "error", err) })
	defer stopWatchdog()

	// The status comes first, because waiting rows matter most while the broker is unreachable.
	status := &outboxStatus{maxAge: r.maxAge}
	if r.http != off {
		stop, err := r.serveStatus(ctx, db, status, log)
		if err != nil {
			return err
		}
		defer stop()
	}

	options := append(login, client.Name("millrace-outbox"), client.RequestTimeout(c.Patience()), client.WaitForBroker(cli.Forever), client.Logger(log))
	broker, err := client.Open(ctx, c.Addr, options...)
	if err != nil {
		if ctx.Err() != nil {
			return nil
		}
		return err
	}
	r.options.Table, r.options.Logger = r.database.table, log
	relay, err := outbox.NewRelay(db, broker, r.options)
	if err != nil {
		return errors.Join(err, broker.Close())
	}
	status.relay.Store(relay)
	log.Info("the relay has started", "table", r.database.table.Name, "broker", c.Addr)
	relay.Run(ctx)
	return broker.Close()
}

// serveStatus samples the table and serves the status until stop is called.
func (r *relayCommand) serveStatus(ctx context.Context, db *sql.DB, status *outboxStatus, log *slog.Logger) (stop func(), err error) {
	socket, err := net.Listen("tcp", r.http)
	if err != nil {
		return nil, cli.WithCode(cli.ExitConfig, fmt.Errorf("--http: %w", err))
	}
	server := &http.Server{Handler: status.handler(), ReadTimeout: 10 * time.Second, WriteTimeout: 10 * time.Second}
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { status.sample(ctx, db, r.database.table) })
	running.Go(func() {
		if err := server.Serve(socket); !errors.Is(err, http.ErrServerClosed) {
			log.Error("cannot serve the status", "error", err)
		}
	})
	log.Info("serving the status", "http", socket.Addr().String())
	return func() {
		cancel()
		_ = server.Close() // the process is ending
		running.Wait()
	}, nil
}

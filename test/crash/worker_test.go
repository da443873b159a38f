package crash

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// workerVariable holds the order of a worker process, which is this test program run again.
const workerVariable = "CRASHTEST_WORKER"

// workerOrder says what a worker process does: it consumes, writes one line for each message
// into a file, makes the line durable, and acks.
type workerOrder struct {
	Addr string
	File string // of effects, shared by all workers
	Dies string // message at which it ends with faultExit; empty = none
	When string // received: before the effect; committed: behind it, before the ack
}

// workerMain is the worker process; SIGTERM ends it in order.
func workerMain() int {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	if err := work(ctx); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

func work(ctx context.Context) error {
	var o workerOrder
	if err := json.Unmarshal([]byte(os.Getenv(workerVariable)), &o); err != nil {
		return err
	}
	effects, err := os.OpenFile(o.File, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer effects.Close()
	c, err := client.Open(ctx, o.Addr)
	if err != nil {
		return err
	}
	defer c.Close()
	q, err := c.Queue(topic, group, client.Prefetch(8), client.RetryBackoff(0, 0))
	if err != nil {
		return err
	}
	for d, err := range q.Deliveries(ctx) {
		if errors.Is(err, context.Canceled) {
			return nil
		}
		if err == nil {
			err = o.handle(ctx, d, effects)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (o *workerOrder) handle(ctx context.Context, d *client.Delivery, effects *os.File) error {
	id := string(d.Value)
	if id == o.Dies && o.When == "received" {
		os.Exit(faultExit)
	}
	if _, err := fmt.Fprintf(effects, "%s %d\n", id, d.Attempt); err != nil {
		return err
	}
	if err := effects.Sync(); err != nil {
		return err
	}
	if id == o.Dies && o.When == "committed" {
		os.Exit(faultExit)
	}
	return d.Ack(context.WithoutCancel(ctx))
}

// employ starts a worker process.
func employ(t testing.TB, o workerOrder) *system.Process {
	t.Helper()
	order, err := json.Marshal(o)
	require.NoError(t, err)
	p := launch(t, []string{workerVariable + "=" + string(order)}, os.Args[0], "-test.run=^$")
	t.Cleanup(p.Kill)
	return p
}

// effect is one line of the effect file.
type effect struct{ id, attempt int }

func readEffects(t testing.TB, file string) (list []effect) {
	t.Helper()
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	for line := range strings.Lines(string(text)) {
		var e effect
		_, err := fmt.Sscanf(line, "%d %d\n", &e.id, &e.attempt)
		require.NoError(t, err, line)
		list = append(list, e)
	}
	return list
}

// delivered is a message as a consumer got it.
type delivered struct {
	value   string
	attempt int
	at      time.Time
}

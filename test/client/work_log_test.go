package client_test

import (
	"context"
	"log"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestFailingJobsReachTheDefaultLoggerWithoutFloodingIt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		defer log.SetFlags(log.Flags()) // SetDefault redirects package log too
		defer log.SetOutput(log.Writer())
		defer slog.SetDefault(slog.Default())
		output := new(system.Output)
		slog.SetDefault(slog.New(slog.NewTextHandler(output, nil)))

		c := testenv.Start(t).Client()
		topicOf(t, c, 1)
		q, err := c.Queue("t", "q")
		require.NoError(t, err)
		share(t, c, 1, 25)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		fail := func(context.Context, *client.Delivery) error { return client.Dead(errDatabaseDown) }
		go func() { assert.NoError(t, q.Work(ctx, 1, fail)) }()
		testenv.Sleep(2 * time.Minute)
		require.Equal(t, 10, strings.Count(output.String(), "handler failed"))
		share(t, c, 1, 1)
		testenv.Sleep(time.Second)
		require.Contains(t, output.String(), "omitted=15")
		stop()
		testenv.Sleep(time.Second)
	})
}

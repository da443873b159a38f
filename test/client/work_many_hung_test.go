package client_test

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestWorkManyWithoutATimeoutReportsOnceAllSetsAreHung(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		logged := &system.Output{}
		c := testenv.Start(t).Client(client.Logger(slog.New(slog.NewTextHandler(logged, nil))))
		w := newSetWorker(t, c, 4, "", client.Visibility(time.Second))
		running, stop := context.WithCancel(t.Context())
		result := make(chan error, 1)
		go func() {
			opts := client.SetOptions{Size: 2, Wait: time.Hour, Concurrency: 2}
			result <- w.queue.WorkMany(running, opts, func(context.Context, []*client.Delivery) error {
				<-running.Done() // it ignores its own context
				return nil
			})
		}()
		testenv.Sleep(time.Second)
		cancel := func(jobs ...client.Job) {
			for _, job := range jobs {
				_, err := w.queue.Cancel(t.Context(), job)
				assert.NoError(t, err)
			}
			testenv.Sleep(2 * time.Minute)
		}

		cancel(w.jobs[:3]...) // all jobs of one set, however the sets were formed
		assert.NotContains(t, logged.String(), "HANDLERS_HUNG")
		cancel(w.jobs[3])
		assert.Contains(t, logged.String(), "HANDLERS_HUNG")
		stop()
		require.NoError(t, <-result)
	})
}

func TestWorkManyWithoutATimeoutReleasesAHungSetAfterTheDrainTimeout(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		w := newSetWorker(t, c, 2, "", client.Visibility(time.Hour), client.DrainTimeout(time.Second))
		running, stop := context.WithCancel(t.Context())
		defer stop()
		opts := client.SetOptions{Size: 2, Wait: time.Hour}
		err := w.queue.WorkMany(running, opts, func(context.Context, []*client.Delivery) error {
			stop()
			time.Sleep(time.Minute) // it ignores its context
			for _, job := range w.jobs {
				status, err := w.queue.Status(t.Context(), job)
				assert.NoError(t, err)
				assert.Equal(t, protocol.StateReady, status.State)
			}
			return nil
		})
		require.ErrorContains(t, err, "2 unfinished messages")
		require.Equal(t, protocol.StateReady, w.status(0).State, "the late result counts for nothing")
	})
}

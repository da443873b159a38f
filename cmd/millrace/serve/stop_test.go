package serve

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/broker/node"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

func TestManyStorageErrorsAtOnceEndTheWait(t *testing.T) {
	log := slog.New(slog.DiscardHandler)
	for range 20 {
		synctest.Test(t, func(t *testing.T) {
			r := newRunning(config.Default(), nil)
			r.node = &node.Node{Serving: t.Context()}
			report := brokerOptions(&cli.Call{}, config.Default(), log, r, nil).OnStorageError
			var all sync.WaitGroup
			all.Go(func() { r.await(context.Background(), nil, nil, nil, log) })
			synctest.Wait()
			for p := range 8 {
				report(fmt.Errorf("partition %d: %w", p, syscall.EIO))
			}
			all.Wait()
			require.EqualError(t, awaitStop(r.failed, nil, log, func() error { return nil }), "storage failed: partition 0: input/output error")
		})
	}
}

func TestStopAfterADiskFailureDoesNotWaitForAHungDisk(t *testing.T) {
	for name, end := range map[string]func(signals chan<- os.Signal){
		"timeout": func(chan<- os.Signal) { <-time.After(failedStopTimeout) },
		"signal":  func(signals chan<- os.Signal) { signals <- syscall.SIGTERM },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				failed, fail := context.WithCancelCause(context.Background())
				signals, result := make(chan os.Signal, 1), make(chan error, 1)
				go func() {
					result <- awaitStop(failed, signals, slog.New(slog.DiscardHandler), func() error { <-t.Context().Done(); return nil })
				}()
				<-time.After(time.Hour)
				require.Empty(t, result, "a sound disk is waited for")
				fail(syscall.EIO)
				synctest.Wait()
				end(signals)
				synctest.Wait()
				require.Len(t, result, 1)
				require.ErrorIs(t, <-result, syscall.EIO)
			})
		})
	}
}

func TestDiskFailureDuringTheFinalFlushIsAnError(t *testing.T) {
	failed, fail := context.WithCancelCause(context.Background())
	err := awaitStop(failed, nil, slog.New(slog.DiscardHandler), func() error { fail(syscall.EIO); return nil })
	require.ErrorIs(t, err, syscall.EIO)
}

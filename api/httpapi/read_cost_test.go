package httpapi_test

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// costs runs a test with a function that returns the bytes of log that some work reads, and its requests to the broker.
func costs(t *testing.T, test func(t *testing.T, a *api, measure func(work func()) (bytes, requests int))) {
	testenv.Run(t, func(t *testing.T) {
		var read atomic.Int64
		count := func(op vfs.Op) error {
			if op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".wal") {
				read.Add(int64(op.Size))
			}
			return nil
		}
		a := serve(t, testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
			o.JournalBytes = -1
			o.FS = vfs.Fault(o.FS, count)
		}}))
		test(t, a, func(work func()) (bytes, requests int) {
			testenv.Sleep(3 * time.Second) // until the frames have left the write buffers
			before := a.stat("requests")
			read.Store(0)
			work()
			return int(read.Load()), int(a.stat("requests") - before)
		})
	})
}

// publishPadded publishes the numbers from first on as n values of 100 bytes, in one request.
func (a *api) publishPadded(query string, first, n int) (values []string) {
	var lines []string
	for i := range n {
		values = append(values, fmt.Sprintf("%0100d", first+i))
		lines = append(lines, `{"value":"`+values[i]+`"}`)
	}
	a.lines().ok(postMessages+query, lines...)
	return values
}

func TestPagesReadAboutWhatTheyDeliver(t *testing.T) {
	for name, c := range map[string]struct{ partitions, requests, each, mostBytes int }{
		"large batches":   {1, 2, 2000, 400},
		"many partitions": {16, 1, 500, 600},
		"single messages": {8, 300, 1, 1300}, // each seek reads a block of their headers
	} {
		t.Run(name, func(t *testing.T) {
			costs(t, func(t *testing.T, a *api, measure func(func()) (int, int)) {
				a.topic("t", c.partitions)
				messages := 0
				for i := range c.partitions * c.requests {
					messages += len(a.publishPadded(fmt.Sprint("?partition=", i%c.partitions), messages, c.each))
				}
				var values []string
				var pages int
				bytes, requests := measure(func() { values, pages = a.readAll(getMessages + "?") })
				require.Len(t, slices.Compact(slices.Sorted(slices.Values(values))), messages)
				require.Equal(t, messages/100, pages)
				require.Less(t, bytes/messages, c.mostBytes)
				require.Less(t, requests/pages, 16)
			})
		})
	}
}

func TestPagesOfLargeBatchesKeepTheirOrderAndBounds(t *testing.T) {
	for _, setting := range []string{`"compress":false`, `"compress":true`} {
		run(t, func(t *testing.T, a *api) {
			a.topic("t", 1, setting)
			want := append(a.publishPadded("", 0, 1500), a.publishPadded("", 1500, 1500)...)
			for _, limit := range []int{333, 10000} {
				values, _ := a.readAll(fmt.Sprint(getMessages, "?from=7&to=2990&limit=", limit))
				require.Equal(t, want[7:2990], values)
			}
		})
	}
}

func TestPagesFromAnotherNodeAreSliced(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		want := on[0].publishPadded("?partition=0", 0, 1500)
		values, _ := on[1].readAll(getMessages + "?limit=200")
		require.Equal(t, want, values)
		hasSliced := func(s protocol.Stat) bool { return s.Name == "slices" && s.Value > 0 }
		require.True(t, slices.ContainsFunc(c.Nodes[0].Server.Stats(), hasSliced))
	})
}

func TestEveryPartitionGetsItsTurnBesideABacklog(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 16)
		a.publishPadded("?partition=0", 0, 1000)
		cursor := a.ok(getMessages + "?limit=10").Header.Get("Millrace-Cursor")
		for n := 1; n < 16; n++ {
			a.ok(fmt.Sprint(postMessages, "?partition=", n), "late")
		}
		for range 15 {
			cursor = a.ok(getMessages + "?limit=10&cursor=" + cursor).Header.Get("Millrace-Cursor")
		}
		require.Regexp(t, `^\d+(\.1){15}~`, cursor)
	})
}

func TestPagesDoNotAskIdlePartitions(t *testing.T) {
	costs(t, func(t *testing.T, a *api, measure func(func()) (int, int)) {
		a.topic("t", 64)
		want := a.publishPadded("?partition=40", 0, 1000)
		cursor := a.ok(getMessages).Header.Get("Millrace-Cursor")
		const pages = 10 // the last one is empty
		_, requests := measure(func() {
			for range pages {
				cursor = a.ok(getMessages + "?cursor=" + cursor).Header.Get("Millrace-Cursor")
			}
		})
		require.Regexp(t, fmt.Sprintf(`^(0\.){40}%d(\.0){23}~`, len(want)), cursor)
		require.Less(t, requests/pages, 10)
	})
}

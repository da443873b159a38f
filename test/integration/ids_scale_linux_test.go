package integration

import (
	"fmt"
	"os"
	"path"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// peakMiB returns the highest resident memory of the process since its previous call.
func peakMiB(b *testing.B) float64 {
	status, err := os.ReadFile("/proc/self/status")
	require.NoError(b, err)
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	kib, err := strconv.ParseFloat(strings.Fields(rest)[0], 64)
	require.NoError(b, err)
	debug.FreeOSMemory()
	require.NoError(b, os.WriteFile("/proc/self/clear_refs", []byte("5"), 0)) // resets the peak
	return kib / 1024
}

func processorTime(b *testing.B) time.Duration {
	var usage syscall.Rusage
	require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// BenchmarkScaleIDs fills one partition with IDs, saves ten checkpoints meanwhile, and restarts the broker. The
// process includes the client. New state counts as 32 bytes for each ID, which is what a snapshot stores.
func BenchmarkScaleIDs(b *testing.B) {
	for _, ids := range []int{1_000_000, 10_000_000} {
		b.Run(fmt.Sprint(ids), func(b *testing.B) {
			var written atomic.Int64
			count := func(op vfs.Op) error {
				if name := path.Base(op.Name); op.Kind == vfs.OpWritev && (name == checkpointfile.PartialChunk || strings.Contains(name, ".state")) {
					written.Add(op.Size)
				}
				return nil
			}
			peakMiB(b)
			server := brokertest.Start(b, brokertest.Options{Broker: func(o *broker.Options) { o.FS = vfs.Fault(o.FS, count) }})
			part := func() *partition.Core {
				topic, err := server.Broker.Topic("t")
				require.NoError(b, err)
				return topic.Partitions()[0].Core
			}
			c := server.Client()
			_, err := c.EnsureTopic(b.Context(), "t", client.TopicMaxIDs(ids), client.TopicIDWindow(24*time.Hour))
			require.NoError(b, err)
			p, err := c.NewProducer()
			require.NoError(b, err)
			var text []byte // reused, so that the client's garbage does not count as the broker's memory
			for id := range ids {
				text = strconv.AppendInt(text[:0], int64(id), 10)
				if err := p.Async(client.Message{Topic: "t", ID: unsafe.String(&text[0], len(text))}, nil); err != nil {
					b.Fatal(err)
				}
				if id == 0 { // until the topic is open, the producer keeps the string
					require.NoError(b, p.Flush(b.Context()))
				}
				if (id+1)%(ids/10) == 0 {
					require.NoError(b, p.Flush(b.Context()))
					require.NoError(b, part().Checkpoints().Save(true))
				}
			}
			require.NoError(b, c.Close())
			b.ReportMetric(peakMiB(b), "peak-MiB")
			b.ReportMetric(float64(written.Load())/float64(32*ids), "written/new")
			var memory runtime.MemStats
			runtime.ReadMemStats(&memory)
			b.ReportMetric(float64(memory.HeapAlloc)/(1<<20), "live-MiB")

			server.Stop()
			debug.FreeOSMemory()
			peakMiB(b)
			began := processorTime(b)
			server.Resume()
			b.ReportMetric((processorTime(b) - began).Seconds(), "start-cpu-s")
			b.ReportMetric(peakMiB(b), "start-peak-MiB")
			require.Equal(b, ids, part().RememberedIDs())
		})
	}
}

package integration

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func step(value string) client.Message { return client.Message{Value: []byte(value)} }

// observedBroker starts a broker that tells observe of its disk calls.
func observedBroker(t *testing.T, observe func(vfs.Op)) *brokertest.Broker {
	return testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
		o.FS = vfs.Fault(o.FS, func(op vfs.Op) error {
			observe(op)
			return nil
		})
	}})
}

func TestAChainTakesOneFlushForEachStep(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const steps = 1100 // more than one lookup follows
		var flushes atomic.Int64
		q := jobQueue(t, observedBroker(t, func(op vfs.Op) {
			if op.Kind == vfs.OpSync {
				flushes.Add(1)
			}
		}).Client(), 1)
		flushes.Store(0)
		startWorkers(t, q, 2, func(ctx context.Context, d *client.Delivery) error {
			if d.Offset == steps {
				return d.AckWithResult(ctx, "end")
			}
			return d.Then(ctx, step("next"))
		})
		testenv.Sleep(time.Second)
		s, err := q.Wait(t.Context(), client.JobAt(0, 0))
		require.NoError(t, err)
		require.Equal(t, "end", s.Result)
		require.True(t, s.Chained)
		require.Less(t, flushes.Load(), int64(steps*3/2))
	})
}

func TestCancellingCatchesUpWithAChain(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t, brokertest.Options{}).Client()
		q := jobQueue(t, c, 1)
		startWorkers(t, q, 1, func(ctx context.Context, d *client.Delivery) error {
			if d.Offset == 5 {
				return client.Snooze(time.Hour, nil)
			}
			return d.Then(ctx, step("next"))
		})
		testenv.Sleep(time.Second)
		// As if the client had looked up the first job, and the chain had moved on before its request arrived.
		var report jobwire.Report
		require.NoError(t, raw.Of(c).Ask(t.Context(), protocol.OpMessageCancel, "jobs", &jobwire.Selection{Name: "q", Offsets: []uint64{0}}, &report))
		require.True(t, report.Items[0].Done)
		s, err := q.Status(t.Context(), client.JobAt(0, 5))
		require.NoError(t, err)
		require.Equal(t, protocol.StateCancelled, s.State)
	})
}

func TestLargeResultsDoNotSlowOtherStatuses(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const jobs = 8
		var read atomic.Int64
		q := jobQueue(t, observedBroker(t, func(op vfs.Op) {
			if op.Kind == vfs.OpRead {
				read.Add(op.Size)
			}
		}).Client(), jobs)
		resultOf := func(offset uint64) string { return strings.Repeat(fmt.Sprint(offset), client.MaxResultBytes) }
		startWorkers(t, q, 1, func(ctx context.Context, d *client.Delivery) error { return d.AckWithResult(ctx, resultOf(d.Offset)) })
		testenv.Sleep(time.Second)
		last := client.JobAt(0, jobs-1)
		read.Store(0)
		s, err := q.Status(t.Context(), last.OmitResult())
		require.NoError(t, err)
		require.Equal(t, client.MaxResultBytes, s.ResultBytes)
		require.Less(t, read.Load(), int64(client.MaxResultBytes/4))
		s, err = q.Status(t.Context(), last)
		require.NoError(t, err)
		require.True(t, s.Result == resultOf(jobs-1))
	})
}

func TestWatchYieldsTheProgressOfEachStep(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		q := jobQueue(t, testenv.Start(t, brokertest.Options{}).Client(), 1)
		startWorkers(t, q, 2, func(ctx context.Context, d *client.Delivery) error {
			if seconds, err := strconv.Atoi(string(d.Value)); err == nil {
				time.Sleep(time.Duration(seconds) * time.Second)
				return nil
			}
			for i := range 1000 {
				d.Progress(fmt.Sprint(string(d.Value), " ", i))
			}
			time.Sleep(3 * time.Second)
			if d.Offset == 0 {
				return d.Batch(ctx, []client.Message{step("2"), step("4")}, step("callback"))
			}
			return nil
		})
		var seen []string
		for s, err := range q.Watch(t.Context(), client.JobAt(0, 0)) {
			require.NoError(t, err)
			seen = append(seen, s.State.String()+" "+s.Progress)
		}
		require.Subset(t, seen, []string{"leased job 999", "waiting 0 of 2 parts", "waiting 1 of 2 parts", "leased callback 999"})
		require.Equal(t, "acked ", seen[len(seen)-1])
	})
}

func TestTheBrokerChecksTheHeadersOfSteps(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t, brokertest.Options{}).Client()
		jobQueue(t, c, 1)
		outputsWith := func(pairs ...string) []txn.Output {
			var headers protocol.Headers
			for pair := range slices.Chunk(pairs, 2) {
				var err error
				headers, err = headers.Append(pair[0], []byte(pair[1]))
				require.NoError(t, err)
			}
			var b txn.Builder
			require.NoError(t, b.Add(txn.Target{Topic: "jobs"}, protocol.Prelude{}, nil, []byte("step"), headers))
			return b.Outputs()
		}
		send := func(outputs []txn.Output, e flow.Ending) error {
			input := txn.Input{Name: "q", Consumer: 1, Acks: []protocol.SettleItem{{Lease: 1, Records: 1}}}
			request, err := (&txn.Request{Input: input, Outputs: outputs, Flow: e.Encode()}).Encode()
			require.NoError(t, err)
			return raw.Of(c).Ask(t.Context(), protocol.OpTransact, "jobs", &txn.Part{Total: uint32(len(request)), Data: request}, nil)
		}
		for reason, outputs := range map[string][]txn.Output{
			"x-batch of a step is reserved": outputsWith(flow.HeaderParent, "jobs/0@0", flow.HeaderBatch, "7 8+1"),
			"x-parts of a step is reserved": outputsWith(flow.HeaderParent, "jobs/0@0", flow.HeaderParts, "1"),
			"must be jobs/0@0":              outputsWith(flow.HeaderParent, "jobs/0@7"),
			"x-flow-parent":                 outputsWith(),
		} {
			require.ErrorContains(t, send(outputs, flow.Ending{Kind: flow.KindThen, Queue: "q"}), reason)
			require.ErrorContains(t, send(nil, flow.Ending{Kind: flow.KindBatch, Callback: outputs[0].Frames}), reason)
		}
	})
}

var writeFlowsFixture = flag.Bool("write-flows-fixture", false, "replace "+flowsFixture+"; never do that once its format is released")

// flowsFixture is a data directory of metadata level 5, at the start of virtual time. It has the same flows twice: in a
// checkpoint, and in the log after it.
const flowsFixture = "testdata/flows.tar.gz"

// fixtureStep ends the jobs of flowsFixture. Those that are left waiting end once the fixture has been opened.
func fixtureStep(opened bool) client.Handler {
	return func(ctx context.Context, d *client.Delivery) error {
		switch string(d.Value) {
		case "chain":
			return d.Then(ctx, step("batch"))
		case "batch":
			return d.Batch(ctx, []client.Message{step("large"), step("inner")}, step("callback"))
		case "inner", "cancelled":
			return d.Batch(ctx, []client.Message{step("waits")}, step("callback"))
		case "large":
			return d.AckWithResult(ctx, strings.Repeat("r", 250_000))
		case "waits":
			if !opened {
				return client.Snooze(time.Minute, nil)
			}
		case "callback":
			var sizes []string
			for part, err := range d.Parts(ctx) {
				if err != nil {
					return err
				}
				sizes = append(sizes, fmt.Sprint(part.State, " ", len(part.Result)))
			}
			return d.AckWithResult(ctx, strings.Join(sizes, ", "))
		}
		return nil
	}
}

func TestStoredFlowsOpenWhole(t *testing.T) {
	if *writeFlowsFixture {
		onChunkSite(t, 1, "", storeFlowsFixture)
	}
	onChunkSite(t, 1, "", func(s *chunkSite) {
		n := s.Nodes[0]
		n.Kill()
		n.Disk = clustertest.UnpackDisk(s.T, flowsFixture)
		n.Start()
		q, err := s.Client().Queue("t", "q", client.NoCreate())
		require.NoError(s, err)
		startWorkers(s.T, q, 2, fixtureStep(true))
		for _, place := range []string{"checkpoint", "log"} {
			status, err := q.Wait(s.Context(), client.JobWithID("chain in "+place))
			require.NoError(s, err)
			require.Equal(s, "acked 250000, acked 7", status.Result)
			status, err = q.Wait(s.Context(), client.JobWithID("cancelled in "+place))
			require.NoError(s, err)
			require.Equal(s, protocol.StateCancelled, status.State)
		}
	})
}

func storeFlowsFixture(s *chunkSite) {
	q, err := s.cl.Queue("t", "q")
	require.NoError(s, err)
	startWorkers(s.T, q, 2, fixtureStep(false))
	for _, place := range []string{"checkpoint", "log"} {
		for _, value := range []string{"chain", "cancelled"} {
			s.send(client.Message{ID: value + " in " + place, Value: []byte(value)})
		}
		testenv.Sleep(time.Second)
		_, err := q.Cancel(s.Context(), client.JobWithID("cancelled in "+place))
		require.NoError(s, err)
		if place == "checkpoint" {
			s.save()
		}
	}
	s.Nodes[0].Kill()
	clustertest.PackDisk(s.T, s.Nodes[0].Disk, flowsFixture)
}

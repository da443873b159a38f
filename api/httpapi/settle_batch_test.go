package httpapi_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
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

// serveWithSlowFlushes returns an API whose flushes wait while blocked is set, until unblock is closed.
func serveWithSlowFlushes(t *testing.T) (a *api, blocked *atomic.Bool, unblock chan struct{}) {
	blocked, unblock = new(atomic.Bool), make(chan struct{})
	slow := func(op vfs.Op) error {
		if op.Kind == vfs.OpSync && blocked.Load() {
			<-unblock
		}
		return nil
	}
	a = serve(t, testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = vfs.Fault(o.FS, slow) }}))
	return a, blocked, unblock
}

func (a *api) acceptingLines() *api { return a.with("Accept", "application/x-ndjson") }

// firstLine sends a request, and returns the first line of its response. The second arrives in rest.
func (a *api) firstLine(ctx context.Context, line, body string) (first reply, rest <-chan reply) {
	a.t.Helper()
	response, err := a.http.Do(a.acceptingLines().request(ctx, line, body))
	require.NoError(a.t, err)
	in := bufio.NewReader(response.Body)
	text, err := in.ReadString('\n')
	require.NoError(a.t, err)
	second := make(chan reply, 1)
	go func() {
		defer response.Body.Close()
		text, _ := io.ReadAll(in) // the caller checks the text
		second <- reply{a.t, &http.Response{}, string(text)}
	}()
	return reply{a.t, &http.Response{}, text}, second
}

func TestASettleLeasesWhileItsItemsAreFlushed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a, blocked, unblock := serveWithSlowFlushes(t)
		a.fill("t", 2)
		a.createQueue("t", "q", `"visibility":"1s"`)
		first := a.ok("POST" + q + "/receive")
		testenv.Sleep(100 * time.Millisecond)

		blocked.Store(true)
		answer := make(chan reply, 1)
		go func() { answer <- a.do("POST"+q+"/settle", first.items(1, `"ack"`)) }()
		testenv.Sleep(50 * time.Millisecond)
		during := a.do("GET" + q + "/job?offset=1")
		testenv.Sleep(1500 * time.Millisecond) // longer than the lease
		early := len(answer)
		close(unblock)

		during.has("state", "leased")
		require.Zero(t, early, "the ack was confirmed before its flush")
		second := (<-answer).has("results.0.ok", "true").has("messages.0.offset", "1").has("messages.0.attempt", "1")
		a.ok("POST"+q+"/settle", second.items(0, `"extend","visibility":"1s"`)).has("results.0.ok", "true")
	})
}

func TestASettleInLinesSendsItsMessagesBeforeTheFlushAndItsResultsAfter(t *testing.T) {
	for _, partitions := range []int{1, 12} {
		testenv.Run(t, func(t *testing.T) {
			a, blocked, unblock := serveWithSlowFlushes(t)
			a.topic("t", partitions)
			a.fill("t", 2)
			leased := a.ok("POST" + q + "/receive")
			testenv.Sleep(100 * time.Millisecond)

			blocked.Store(true)
			next, rest := a.firstLine(t.Context(), "POST"+q+"/settle", leased.items(1, `"ack"`))
			testenv.Sleep(5 * time.Second) // a response of one object would release its messages by now
			early := len(rest)
			close(unblock)

			require.Zero(t, early, "the ack was confirmed before its flush")
			next.has("messages.*.attempt", "1").has("results", "[]").has("visibility_seconds", "30")
			(<-rest).has("results.*.ok", "true").has("messages", "[]")
			a.ok("POST"+q+"/settle", next.items(0, `"ack"`))
			a.ok("GET"+q).has("counts.acked", "2")
		})
	}
}

func TestAClientThatLeavesAfterTheFirstLineKeepsItsMessagesAndItsAck(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a, blocked, unblock := serveWithSlowFlushes(t)
		a.fill("t", 2)
		leased := a.ok("POST" + q + "/receive")
		testenv.Sleep(100 * time.Millisecond)

		blocked.Store(true)
		ctx, leave := context.WithCancel(t.Context())
		next, _ := a.firstLine(ctx, "POST"+q+"/settle", leased.items(1, `"ack"`))
		leave()
		testenv.Sleep(time.Second)
		close(unblock)

		a.ok("GET"+q+"/job?offset=0").has("state", "acked")
		a.ok("POST"+q+"/settle", next.items(0, `"ack"`))
	})
}

func TestASettleInLinesIsRepeatedAfterItsClientHasLeft(t *testing.T) {
	runSettles(t, func(a *api, before chan<- func() error) {
		leased := a.ok("POST" + q + "/receive")
		ctx, leave := context.WithCancel(context.Background())
		before <- func() error {
			leave()
			time.Sleep(time.Second)
			return &protocol.Error{Code: protocol.UnknownOutcome}
		}
		_, err := a.http.Do(a.acceptingLines().request(ctx, "POST"+q+"/settle", leased.items(1, `"ack"`)))
		require.ErrorIs(a.t, err, context.Canceled)
		testenv.Sleep(5 * time.Second)
		a.ok("GET"+q).has("counts.acked", "1").has("counts.ready", "1")
	})
}

func TestASettleInLinesReportsEveryOutcome(t *testing.T) {
	run(t, func(t *testing.T, plain *api) {
		a := plain.acceptingLines()
		a.fill("t", 4)
		leased := a.ok("POST" + q + "/receive?max=4")
		a.ok("POST"+q+"/settle", leased.items(5, `"ack"`, `"nack","delay":"1h"`, `"dead"`, `"release"`)).
			has("0.messages.*.offset", "3").has("1.results.*.ok", "true true true true")
		a.ok("POST /v1/topics/t/messages", "x")
		a.ok("POST"+q+"/settle", leased.items(1, `"ack"`, `"finish"`)).
			has("0.messages.*.value", "x").has("1.failed", "2").has("1.results.*.error.code", "LEASE_LOST BAD_REQUEST")

		large := strings.Repeat("x", 200_000)
		a.ok("POST /v1/topics/t/messages", large)
		next, rest := a.firstLine(t.Context(), "POST"+q+"/settle", leased.items(1, `"ack"`))
		next.has("messages.0.value", large)
		<-rest

		// Without max there is nothing to send early, and the successor of an ack exists only after its commit.
		a.ok("POST"+q+"/settle", next.items(0, `"extend"`)).has("results.*.ok", "true")
		a.ok("POST"+q+"/settle", next.items(1, `"ack","then":[{"value":"step"}]`)).has("results.*.ok", "true").has("messages.*.value", "step")
	})
}

func TestASettleInLinesReceivesTheJobThatItsAckFrees(t *testing.T) {
	runCluster(t, func(t *testing.T, _ *clustertest.Cluster, on []*api) {
		on[0].createQueue("t", "q", `"ordered":true`)
		on[0].ok(postBatch, slices.Repeat([]string{`{"key":"k","value":1}`}, 4)...)
		job := on[0].ok("POST" + q + "/receive?max=5")
		for i, a := range on {
			var rest <-chan reply
			job, rest = a.firstLine(t.Context(), "POST"+q+"/settle", job.items(5, `"ack"`))
			job.has("messages.*.offset", fmt.Sprint(i+1))
			(<-rest).has("results.*.ok", "true")
		}

		on[0].ok("POST" + q + "/pause")
		on[0].ok(postBatch, `{"key":"other","value":1}`)
		on[0].acceptingLines().ok("POST"+q+"/settle", job.items(5, `"ack"`)).has("messages", "[]").has("results.*.ok", "true")
	})
}

package httpapi_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestASettleLeasesWhileItsItemsAreFlushed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var blocked atomic.Bool
		unblock := make(chan struct{})
		slow := func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && blocked.Load() {
				<-unblock
			}
			return nil
		}
		a := serve(t, testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = vfs.Fault(o.FS, slow) }}))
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

package httpapi_test

import (
	"bytes"
	"context"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// runSettles runs a test on a topic t with two messages. The broker calls each function in before for one SETTLE, and
// refuses it if that returns an error.
func runSettles(t *testing.T, test func(a *api, before chan<- func() error)) {
	testenv.Run(t, func(t *testing.T) {
		before := make(chan func() error, 1)
		a := serve(t, testenv.Start(t, brokertest.Options{Server: func(o *server.Options) {
			o.Refuse = func(op string) error {
				if op == "SETTLE" && len(before) > 0 {
					return (<-before)()
				}
				return nil
			}
		}}))
		a.topic("t", 1)
		a.jobs(0, 2, "normal")
		test(a, before)
	})
}

// The loss of any leader ends a node's connection to the broker, and with it every SETTLE in flight.
func TestASettleWithAnUnknownOutcomeIsRepeated(t *testing.T) {
	runSettles(t, func(a *api, before chan<- func() error) {
		unanswered := func() error { return &protocol.Error{Code: protocol.UnknownOutcome} }
		before <- unanswered
		r := a.ok("POST"+q+"/receive?max=2&visibility=1m").has("messages.*.attempt", "1 1")
		before <- unanswered
		a.ok("POST"+q+"/ack", `{"receipts":["`+r.get("messages.0.receipt")+`"]}`)
		a.ok("GET"+q).has("counts.acked", "1")

		before <- unanswered // the first try may be what ended the lease
		a.do("POST"+q+"/ack", r.receipts()).has("results.*.ok", "false true").has("results.0.code", "UNKNOWN_OUTCOME")
		before <- unanswered
		a.do("POST"+q+"/extend", r.receipts()).problem(409, "LEASE_LOST", "")
	})
}

func TestAReceiveThatIsCancelledWhileItSetsTheVisibilityCostsNoAttempt(t *testing.T) {
	runSettles(t, func(a *api, before chan<- func() error) {
		ctx, cancel := context.WithCancel(a.t.Context())
		before <- func() error {
			cancel()
			time.Sleep(time.Second)
			return nil
		}
		_, err := a.http.Do(a.request(ctx, "POST"+q+"/receive?visibility=1m", ""))
		require.ErrorIs(a.t, err, context.Canceled)
		testenv.Sleep(2 * time.Second)
		a.ok("POST"+q+"/receive?max=2").has("messages.*.offset", "0 1").has("messages.*.attempt", "1 1")
	})
}

func TestAResponseThatCannotBeWrittenCostsNoAttempt(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.ok("POST /v1/topics/t/queues", `{"name":"q","settings":{"ordered":true}}`)
		for _, key := range []string{"a", "b", "c", "a"} {
			a.ok("POST /v1/topics/t/messages?key="+key, strings.Repeat("x", 500<<10))
		}
		c := a.raw("POST /v1/topics/t/queues/q/receive?max=4 HTTP/1.1\r\nHost: localhost\r\n\r\n")
		_, err := io.ReadFull(c, make([]byte, 100))
		require.NoError(t, err)
		require.NoError(t, c.Close())
		testenv.Sleep(time.Second)
		a.ok("POST"+q+"/receive?max=4").has("messages.*.offset", "0 1 2").has("messages.*.attempt", "1 1 1")
	})
}

// lossyListener ends the connection on which the broker first sends the text "lost".
type lossyListener struct {
	*inproc.Listener
	done *atomic.Bool
}

type lossyConn struct {
	net.Conn
	done *atomic.Bool
}

func (l lossyListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return lossyConn{c, l.done}, err
}

func (c lossyConn) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte("lost")) && !c.done.Swap(true) {
		return len(b), c.Close()
	}
	return c.Conn.Write(b)
}

func TestTakingBackLostMessagesDoesNotDelayTheVisibilityOfTheOthers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		done, delayed := new(atomic.Bool), new(atomic.Bool)
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) {
			o.Refuse = func(op string) error {
				if op == "POOL_SUBSCRIBE" && done.Load() && !delayed.Swap(true) {
					time.Sleep(2 * time.Second) // as during an election
				}
				return nil
			}
		}})
		a := serveWith(t, httpapi.Options{Serve: func(l net.Listener) error { return b.Server.Serve(lossyListener{l.(*inproc.Listener), done}) }})
		a.topic("t", 1)
		a.ok("POST /v1/topics/t/queues", `{"name":"q","settings":{"visibility":"1s"}}`)
		a.ok("POST /v1/topics/t/messages", "lost")
		a.ok("POST /v1/topics/t/messages?priority=critical", "arrives")
		r := a.ok("POST"+q+"/receive?max=2&visibility=1m").has("messages.*.value", "arrives").has("messages.*.attempt", "1")
		require.True(t, delayed.Load())
		a.ok("POST"+q+"/ack", r.receipts())
	})
}

func TestMessagesThatAreLostOnTheirWayFromTheLeaderCostNoAttempt(t *testing.T) {
	for _, first := range []string{"", "arrives"} {
		testenv.Run(t, func(t *testing.T) {
			b, done := testenv.Start(t), new(atomic.Bool)
			a := serveWith(t, httpapi.Options{Serve: func(l net.Listener) error { return b.Server.Serve(lossyListener{l.(*inproc.Listener), done}) }})
			a.topic("t", 1)
			a.ok("POST /v1/topics/t/queues", `{"name":"q"}`)
			a.ok("POST /v1/topics/t/messages", "lost")
			if first != "" { // it has a higher offset and is sent first, so the two are separate runs
				a.ok("POST /v1/topics/t/messages?priority=critical", first)
			}
			r := a.ok("POST" + q + "/receive?max=2&wait=1s")
			require.True(t, done.Load())
			testenv.Sleep(10 * time.Second)
			a.ok("POST"+q+"/ack", r.receipts())
			if r.get("messages.*.value") == first {
				r = a.ok("POST" + q + "/receive")
			}
			require.Contains(t, r.get("messages.*.value"), "lost")
			require.NotContains(t, r.get("messages.*.attempt"), "2")
		})
	}
}

package client_test

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

// heldWrites is a connection whose writes wait until a time.
type heldWrites struct {
	net.Conn
	until *atomic.Int64
}

func (c heldWrites) Write(b []byte) (int, error) {
	time.Sleep(time.Until(time.Unix(0, c.until.Load())))
	return c.Conn.Write(b)
}

func TestAWorkerThatIsInterruptedWhileItConfirmsALeaseLosesNoJob(t *testing.T) {
	for _, event := range []string{"none", "cut", "cancel", "cut and cancel", "close", "expiry"} {
		for _, hold := range []time.Duration{500 * time.Millisecond, 5 * time.Second} {
			for _, workers := range []int{1, 3} {
				t.Run(fmt.Sprintf("%s/%v/%d", event, hold, workers), func(t *testing.T) {
					runLate(t, func(s *lateScene) { interruptConfirmation(s, event, hold, workers) })
				})
			}
		}
	}
}

// interruptConfirmation delays a worker's confirmation by hold, causes an event meanwhile, and requires that each job runs once.
func interruptConfirmation(s *lateScene, event string, hold time.Duration, workers int) {
	var until atomic.Int64
	var mu sync.Mutex
	var conns []net.Conn
	done := map[string]int{}
	c := s.broker.Client(client.Dialer(func(ctx context.Context, nw, a string) (net.Conn, error) {
		cn, err := s.broker.Dial(ctx, nw, a)
		if err != nil {
			return nil, err
		}
		mu.Lock()
		defer mu.Unlock()
		conns = append(conns, cn)
		return heldWrites{cn, &until}, nil
	}))
	handle := func(_ context.Context, d *client.Delivery) error {
		mu.Lock()
		defer mu.Unlock()
		done[string(d.Value)]++
		return nil
	}
	q, err := c.Queue("t", "q", client.Visibility(lateVisibility), client.RetryBackoff(0, 0))
	require.NoError(s, err)
	ctx, stop := context.WithCancel(s.Context())
	defer stop()
	ended := make(chan error, 2)
	go func() { ended <- q.Work(ctx, workers, handle) }()
	testenv.Sleep(5*lateVisibility + 77*time.Millisecond) // after so long a wait, the worker cannot tell how old a lease is
	until.Store(time.Now().Add(hold).UnixNano())
	s.publish("a", "b", "c", "d")
	testenv.Sleep(200 * time.Millisecond)
	mu.Lock()
	started := len(done)
	cut := conns
	mu.Unlock()
	require.Zero(s, started, "the confirmation has not reached the broker")
	if event == "cut" || event == "cut and cancel" {
		for _, cn := range cut {
			cn.Close()
		}
	}
	switch event {
	case "expiry":
		s.broker.Advance(time.Minute)
	case "cancel", "cut and cancel", "close":
		if event == "close" {
			c.Close()
		} else {
			stop()
		}
		select {
		case <-ended:
		case <-time.After(time.Minute):
			s.Fatal("the worker has not ended")
		}
		next, err := s.broker.Client().Queue("t", "q")
		require.NoError(s, err)
		ctx, stop = context.WithCancel(s.Context())
		defer stop()
		go func() { ended <- next.Work(ctx, workers, handle) }()
	}
	testenv.Sleep(30 * time.Second)
	stop()
	require.NoError(s, <-ended)
	require.Equal(s, map[string]int{"a": 1, "b": 1, "c": 1, "d": 1}, done)
}

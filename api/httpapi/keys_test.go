package httpapi_test

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

const getKeys = "GET /v1/topics/t/keys"

// putKeys publishes n messages of a size at one moment.
type putKeys func(partition uint32, key []byte, n, size int)

// runWithKeys runs a test with the topic t.
func runWithKeys(t *testing.T, test func(*api, *client.Client, putKeys)) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		a, c := serve(t, b), b.Client()
		a.topic("t", 4)
		p, err := c.NewProducer()
		require.NoError(t, err)
		test(a, c, func(partition uint32, key []byte, n, size int) {
			m := client.Message{Topic: "t", Partition: client.Partition(partition), Key: key, Value: make([]byte, size)}
			for range n {
				require.NoError(t, p.Async(m, nil))
			}
			require.NoError(t, p.Flush(t.Context()))
		})
	})
}

func TestBusiestKeysCoverOnePeriodInUnevenPartitions(t *testing.T) {
	runWithKeys(t, func(a *api, _ *client.Client, put putKeys) {
		a.ok(getKeys).has("keys", "[]").has("messages", "0")
		put(3, []byte("earlier"), 5000, 1)
		testenv.Sleep(time.Minute)
		for range 20 {
			put(0, []byte("loud"), 90, 1)
			put(1, []byte("quiet"), 6, 1)
			put(2, nil, 4, 1)
			testenv.Sleep(time.Second)
		}
		a.ok(getKeys+"?last=1000").has("keys.*.key", "loud quiet").has("keys.*.share", "0.9 0.06").
			has("keys.*.partition", "0 1").has("messages", "1000").has("without_key", "40").has("held_partitions", "[]")
		a.ok(getKeys+"?last=50").has("keys.*.messages", "45 3").has("without_key", "2")
		a.ok(getKeys+"?limit=1").has("keys.*.key", "earlier").has("messages", "7000").has("distinct", "3")
		a.do(getKeys+"?last=100001").problem(400, "BAD_REQUEST", "last")
		a.do("GET /v1/topics/missing/keys").problem(404, "UNKNOWN_TOPIC", "missing")
	})
}

func TestBusiestKeysMayBeBinaryEmptyOrLong(t *testing.T) {
	runWithKeys(t, func(a *api, c *client.Client, put putKeys) {
		long := "x" + strings.Repeat("é", 1000)
		put(0, []byte{0xff}, 4, 1)
		put(0, []byte(long+"a"), 3, 1)
		put(0, []byte(long+"b"), 2, 1)
		put(0, []byte{}, 1, 1)
		begin(a.t, c, "open", 0) // it must not make the request wait
		a.ok(getKeys).has("keys.*.messages", "4 3 2 1").has("keys.0.key_base64", "/w==").has("without_key", "0").
			has("keys.1.key", long[:255]).has("keys.1.truncated", "true").has("keys.3.key", "").
			has("held_partitions", "[0]")
	})
}

func TestBusiestKeysOfLargeMessagesAreThoseOfTheLatest(t *testing.T) {
	runWithKeys(t, func(a *api, _ *client.Client, put putKeys) {
		put(0, []byte("earlier"), 70, 512<<10)
		testenv.Sleep(time.Second)
		put(0, []byte("flood"), 70, 512<<10)
		a.ok(getKeys).has("keys.*.key", "flood earlier").has("keys.*.messages", "70 30").has("messages", "100")

		// The size of these suggests that all messages fit.
		testenv.Sleep(time.Second)
		put(1, []byte("small"), 1000, 1)
		a.ok(getKeys).has("keys.0.key", "small").has("keys.0.share", "1")
	})
}

func TestBusiestKeysNameThePartitionThatTakesTooLong(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		a := serve(t, b)
		a.topic("t", 4)
		a.ok("POST /v1/topics/t/messages?partition=2", "x")
		var stalled atomic.Bool
		c := b.Client(client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			if stalled.Load() {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return b.Dial(ctx, network, addr)
		}))
		stalled.Store(true) // a reader needs a new connection
		_, err := jobs.BusiestKeys(t.Context(), c, new(manage.Availability), "t", 10, 10)
		require.ErrorIs(t, err, protocol.Timeout)
		require.ErrorContains(t, err, "not counted within a minute: read partition 2")
	})
}

func TestKeysAndRunningAScheduleNeedTheRightToRead(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		s.as("root", password).topic("t", 1)
		s.as("root", password).ok("PUT /v1/topics/t/cron/s", `{"cron":"@yearly"}`)
		const runNow = "POST /v1/topics/t/cron/s/run"
		writer, reader := s.as("app", password), s.as("viewer", password)
		writer.do(getKeys).problem(403, "DENIED", "read")
		writer.do(runNow).problem(403, "DENIED", "read")
		reader.do(runNow).problem(403, "DENIED", "write")
		_, err := s.broker.Client(client.User("app", password)).RunCron(t.Context(), "t", "s")
		require.ErrorIs(t, err, protocol.Denied)
		reader.ok(getKeys).has("messages", "0")
	})
}

package kafka

import (
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/broker/partition/commits"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

// recordLog restarts the first gateway, and returns a function that counts a text in its warnings.
func (e *env) recordLog() func(text string) int {
	var b logBuffer
	e.gateways[0].config.Log = slog.New(slog.NewTextHandler(&b, &slog.HandlerOptions{Level: slog.LevelWarn}))
	e.gateways[0].restart()
	return func(text string) int {
		b.mu.Lock()
		defer b.mu.Unlock()
		return strings.Count(b.text.String(), text)
	}
}

func TestLargeHeadersAreLoggedOnceInAnInterval(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		logged := e.recordLog()
		e.createTopic("orders", 1)
		s, b := e.socket(), batchWith("a")
		b.NumRecords++
		b.add(kmsg.Record{Headers: []kmsg.Header{{Key: "trace", Value: make([]byte, 85_000)}}})
		for _, want := range []int{1, 1, 2} {
			require.Equal(t, kerr.InvalidRecord.Code, s.produce(b).ErrorCode)
			require.Equal(t, want, logged("topic=orders"))
			testenv.Sleep(warningInterval / 2)
		}
		require.NotZero(t, logged("headers"))
	})
}

func TestVersionNegotiationCountsAsNoError(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		s := e.socket()
		s.send(&kmsg.ApiVersionsRequest{Version: 5})
		s.frame()
		require.Empty(t, e.gateways[0].counters.errors)
	})
}

func TestAGroupBeyondThePartitionsLimitIsRefusedAndLogged(t *testing.T) {
	if testing.Short() {
		t.Skip("it makes 10,000 groups")
	}
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		logged := e.recordLog()
		g, b := e.team("new", 1), e.connect()
		g.publish()
		require.NoError(t, native.Each(commits.MaxGroups, 1000, func(i int) error {
			return b.ask(t.Context(), protocol.OpCommit, 0, "orders", &protocol.Commit{Group: fmt.Sprint(i), Items: []protocol.GroupStart{{}}}, nil)
		}))
		for _, assignor := range []string{"range", "own"} {
			q := joinRequest(assignor, nil, "orders")
			q.Protocols[0].Name = assignor
			require.Equal(t, kerr.GroupMaxSizeReached.Code, e.socket().ask(q).(*kmsg.JoinGroupResponse).ErrorCode)
			require.Equal(t, 1, logged("group="+assignor))
		}
		require.Equal(t, kerr.InvalidCommitOffsetSize, g.commitAs(&kmsg.JoinGroupResponse{Generation: -1}, nil))
		require.Equal(t, 1, logged("group=new"))
	})
}

func TestSlowLoginsAreCountedAndLoggedOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		for range 2 {
			s := e.socket()
			s.ask(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "SCRAM-SHA-256"})
			s.ask(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("n,,n=ann,r=nonce")})
		}
		testenv.Sleep(loginTimeout)
		require.EqualValues(t, 2, e.gateways[0].counters.failed.Load())
		require.Equal(t, 1, strings.Count(e.logged(), "had not logged in"))
	})
}

func TestNativeSettingAsAConfigNamesItsCommand(t *testing.T) {
	err := new(revision).add(configChange{name: "key_hash", value: new("murmur2")})
	require.ErrorContains(t, err, "millrace topics set TOPIC key_hash=VALUE")
}

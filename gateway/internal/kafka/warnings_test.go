package kafka

import (
	"log/slog"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/internal/testenv"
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

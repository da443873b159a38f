package faultnet_test

import (
	"fmt"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// While the broker can open no file, what needs one is refused for now and tried again; what is there is served; and
// nothing has to be restarted.
func TestWhatNeedsAFileWaitsWhileTheTableOfFilesIsFull(t *testing.T) {
	for _, code := range []syscall.Errno{syscall.EMFILE, syscall.ENFILE} {
		runSubtest(t, code.Error(), func(t *testing.T) {
			var full atomic.Bool
			b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
				o.FS = vfs.Fault(o.FS, func(op vfs.Op) error {
					if full.Load() && (op.Kind == vfs.OpCreate || op.Kind == vfs.OpOpen || op.Kind == vfs.OpOpenWrite) {
						return code
					}
					return nil
				})
			}})
			var refused atomic.Int64
			c := inMemory.open(t, b.Addr(), client.WithHooks(client.Hooks{Refused: func(_ string, _ uint32, err error) {
				if protocol.AsError(err).Code == protocol.Throttled {
					refused.Add(1)
				}
			}}))
			_, err := c.CreateTopic(within(t), "t", protocol.TopicSettings{{ID: protocol.SettingSegmentBytes, Value: 64 << 10}}, false)
			require.NoError(t, err)
			p, err := c.NewProducer()
			require.NoError(t, err)
			_, err = p.Send(within(t), client.Message{Topic: "t", Value: []byte("0")})
			require.NoError(t, err)
			full.Store(true)
			results := make(chan error, 30)
			for i := range 30 {
				require.NoError(t, p.Async(client.Message{Topic: "t", Value: fmt.Appendf(nil, "%d %010000d", i+1, 0)}, func(_ client.Ack, err error) { results <- err }))
			}
			testenv.Sleep(time.Second)
			require.Greater(t, refused.Load(), int64(2))
			for r, err := range c.Read(within(t), "t", client.Until(protocol.At(1))) {
				require.NoError(t, err)
				require.Equal(t, "0", string(r.Value))
			}
			full.Store(false)
			for range 30 {
				require.NoError(t, <-results)
			}
			n := 0
			for r, err := range c.Read(within(t), "t", client.Until(protocol.End)) {
				require.NoError(t, err)
				var i int
				_, err = fmt.Sscan(string(r.Value), &i)
				require.NoError(t, err)
				require.Equal(t, n, i)
				n++
			}
			require.Equal(t, 31, n)
		})
	}
}

package upstream

import (
	"bytes"
	"io"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// cannedConn discards what is written to it, and is read from a fixed answer.
type cannedConn struct {
	net.Conn
	answer io.Reader
}

func (c cannedConn) Read(p []byte) (int, error)  { return c.answer.Read(p) }
func (c cannedConn) Write(p []byte) (int, error) { return len(p), nil }

func TestABrokerWithoutTaggedFieldsIsRefused(t *testing.T) {
	for features, want := range map[uint64]error{protocol.FeatureLZ4: errOldBroker, protocol.FeatureTaggedFields: nil} {
		reply := (&protocol.HelloReply{Version: protocol.Version, Features: features}).AppendTo(nil)
		var h protocol.Header
		h.PutResponse(protocol.OpHello, protocol.OK, 0, 1, 0, len(reply))
		c := &Conn{Conn: cannedConn{answer: bytes.NewReader(append(h[:], reply...))}, timeout: time.Hour}
		require.Equal(t, want, c.greet(t.Context(), "test"))
	}
}

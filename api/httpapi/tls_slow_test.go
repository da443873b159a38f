package httpapi_test

import (
	"crypto/tls"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httplimit"
	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

// directResponse writes the body of a response straight to a connection.
type directResponse struct {
	http.ResponseWriter
	conn *tls.Conn
}

func (r directResponse) Write(p []byte) (int, error) { return r.conn.Write(p) }
func (r directResponse) Flush()                      {}

func TestHTTPSClientJustAboveTheMinimumRateIsNotStalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, piece = 500 << 10, 16 << 10
		config := tlstest.Config(t)
		l, err := memnet.Listen("127.0.0.1:0")
		require.NoError(t, err)
		defer l.Close()
		near, err := memnet.Dial(t.Context(), "tcp", l.Addr().String())
		require.NoError(t, err)
		require.NoError(t, near.(*memnet.Conn).SetReadBuffer(piece))
		far, err := l.Accept()
		require.NoError(t, err)

		read := make(chan struct{})
		go func() {
			defer close(read)
			client := tls.Client(near, config)
			for range time.Tick(time.Second / 20) { // 320 KiB a second
				if _, err := io.CopyN(io.Discard, client, piece); err != nil {
					return
				}
			}
		}()
		defer func() { <-read }()
		defer near.Close()
		server := tlsio.Server(far, config, nil)
		require.NoError(t, server.Handshake())

		budget := &httplimit.Budget{Limit: size}
		slow := httplimit.Quota{Budget: budget, Conn: server, W: directResponse{httptest.NewRecorder(), server}}
		waiting := httplimit.Quota{Budget: budget}
		require.NoError(t, slow.WriteBody(size, size, func(w io.Writer) error {
			go waiting.AwaitRoom(t.Context(), size)
			_, err := w.Write(make([]byte, size))
			return err
		}))
	})
}

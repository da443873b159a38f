package kafka

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// socket is a client without a library, which sends exactly what a test says.
type socket struct {
	net.Conn
	t              *testing.T
	sent, received int32
}

func (e *env) socket() *socket { return e.socketTo(e.gateways[0]) }

func (e *env) socketTo(g *testGateway) *socket {
	nc, err := memnet.Dial(e.t.Context(), "tcp", g.addr)
	require.NoError(e.t, err)
	e.t.Cleanup(func() { nc.Close() })
	return &socket{Conn: nc, t: e.t}
}

func encodeRequest(q kmsg.Request, correlation int32) []byte {
	return kmsg.NewRequestFormatter(kmsg.FormatterClientID("test")).AppendRequest(nil, q, correlation)
}

func (s *socket) send(q kmsg.Request) {
	s.sent++
	_, err := s.Write(encodeRequest(q, s.sent))
	require.NoError(s.t, err)
}

func (s *socket) frame() []byte {
	var size [4]byte
	_, err := io.ReadFull(s, size[:])
	require.NoError(s.t, err)
	frame := make([]byte, binary.BigEndian.Uint32(size[:]))
	_, err = io.ReadFull(s, frame)
	require.NoError(s.t, err)
	return frame
}

// receive reads the next response, which must be that of the next request.
func (s *socket) receive(q kmsg.Request) kmsg.Response {
	b, r := kbin.Reader{Src: s.frame()}, q.ResponseKind()
	s.received++
	require.Equal(s.t, s.received, b.Int32())
	if r.IsFlexible() && r.Key() != kmsg.ApiVersions.Int16() {
		kmsg.SkipTags(&b)
	}
	require.NoError(s.t, r.ReadFrom(b.Src))
	return r
}

func (s *socket) ask(q kmsg.Request) kmsg.Response {
	s.send(q)
	return s.receive(q)
}

// closed reports whether the gateway has closed the connection and left nothing to read.
func (s *socket) closed() bool {
	synctest.Wait()
	ended := make(chan error, 1)
	go func() {
		_, err := s.Read(make([]byte, 1))
		ended <- err
	}()
	synctest.Wait()
	select {
	case err := <-ended:
		return err != nil
	default:
		require.NoError(s.t, s.SetReadDeadline(time.Now()))
		<-ended
		require.NoError(s.t, s.SetReadDeadline(time.Time{}))
		return false
	}
}

func TestPipelinedRequestsStartAtOnceAndAreAnsweredInOrder(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		started := make(chan chan error, maxPipelined+1)
		e.gateways[0].apis[kmsg.Produce.Int16()] = pipeline(3, 9, func(_ *conn, ctx context.Context, _ *kmsg.ProduceRequest, _ *kmsg.ProduceResponse) (finish, error) {
			result := make(chan error, 1)
			started <- result
			return func() error {
				select {
				case err := <-result:
					return err
				case <-ctx.Done():
					return ctx.Err()
				}
			}, nil
		})
		s, produce, versions := e.socket(), &kmsg.ProduceRequest{Version: 9, Acks: -1}, &kmsg.ApiVersionsRequest{}
		s.send(produce)
		s.send(produce)
		s.send(versions)
		first, second := <-started, <-started
		second <- nil
		synctest.Wait()
		require.Zero(t, s.Conn.(*memnet.Conn).Unread())
		first <- nil
		s.receive(produce)
		s.receive(produce)
		s.receive(versions)

		for range maxPipelined + 1 {
			s.send(produce)
		}
		synctest.Wait()
		require.Len(t, started, maxPipelined)
		<-started <- errLast
		s.receive(produce)
		require.True(t, s.closed())
		used, _ := e.gateways[0].memory.state()
		require.Zero(t, used)
	})
}

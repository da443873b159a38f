package client_test

import (
	"context"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

func TestSendThenReadBack(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		topicOf(t, c, 3)
		p := producer(t, c)
		sent := make(map[string]bool)
		for i := range 100 {
			v := strings.Repeat("v", i)
			ack, err := p.Send(within(t), client.Message{Topic: "t", Key: []byte{byte(i)}, Value: []byte(v), Headers: []client.Header{{Name: "h", Value: []byte{byte(i)}}}})
			require.NoError(t, err)
			require.Equal(t, "t", ack.Topic)
			require.Equal(t, protocol.KeyHashMurmur2.Partition([]byte{byte(i)}, 3), ack.Partition)
			sent[v] = true
		}
		require.NoError(t, p.Close(within(t)))
		next := map[uint32]uint64{}
		for rec, err := range c.Read(within(t), "t", client.Until(protocol.End)) {
			require.NoError(t, err)
			require.Equal(t, next[rec.Partition], rec.Offset)
			next[rec.Partition]++
			require.True(t, sent[string(rec.Value)])
			require.Equal(t, len(rec.Value), int(rec.Key[0]))
			h, ok := rec.Headers.Get("h")
			require.True(t, ok)
			require.Equal(t, rec.Key, h)
			delete(sent, string(rec.Value))
		}
		require.Empty(t, sent)
		require.Len(t, next, 3)
	})
}

func TestOpenSaysWhyThereIsNoConnection(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		s.Stop()
		_, err := client.Open(within(t), s.Addr(), onMemnet)
		require.ErrorContains(t, err, s.Addr())
		require.ErrorContains(t, err, "refused")
	})
}

func TestOpenReturnsTheRefusalOfHello(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		result := make(chan error, 1)
		go func() {
			_, err := client.Open(context.Background(), s.Addr(), onMemnet)
			result <- err
		}()
		conn := s.Accept()
		conn.Refuse(conn.Request(protocol.OpHello), &protocol.Error{Code: protocol.Unsupported, Detail: "versions 1 to 1; this broker supports 2"})
		err := <-result
		require.ErrorIs(t, err, protocol.Unsupported)
		require.ErrorContains(t, err, "this broker supports 2")
		conn.AwaitEnd()
	})
}

// TestOpenRetriesWhileTheBrokerIsReplaced: the listener may be a service manager's, and the broker behind it another one.
func TestOpenRetriesWhileTheBrokerIsReplaced(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		result := make(chan error, 1)
		go func() {
			c, err := client.Open(within(t), s.Addr(), onMemnet)
			if err == nil {
				err = c.Close()
			}
			result <- err
		}()
		conn := s.Accept()
		conn.Refuse(conn.Request(protocol.OpHello), &protocol.Error{Code: protocol.ShuttingDown, Detail: "the broker is stopping"})
		conn.AwaitEnd()
		s.Greet()
		require.NoError(t, <-result)
	})
}

func TestOpenRefusesAnotherProtocol(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		for _, answer := range []string{"-ERR unknown command, with args beginning with:\r\n", "\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff"} {
			s := listenScript(t)
			result := make(chan error, 1)
			go func() {
				_, err := client.Open(context.Background(), s.Addr(), onMemnet)
				result <- err
			}()
			conn := s.Accept()
			conn.Request(protocol.OpHello)
			conn.Write([]byte(answer))
			conn.Drop()
			require.ErrorContains(t, <-result, "is it a millrace broker?")
		}
	})
}

func TestOpenRecognizesTheHTTPPort(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		l, err := memnet.Listen("127.0.0.1:0")
		require.NoError(t, err)
		server := &http.Server{Handler: http.NotFoundHandler()}
		defer server.Close()
		go server.Serve(l)
		_, err = client.Open(t.Context(), l.Addr().String(), onMemnet)
		require.ErrorContains(t, err, "this port speaks HTTP")
		require.NotErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestOpenTimesOutOnASilentBroker(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		_, err := client.Open(within(t), s.Addr(), onMemnet)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		ctx, cancel := context.WithCancel(context.Background())
		go func() {
			s.Accept()
			s.Accept().Request(protocol.OpHello)
			cancel()
		}()
		_, err = client.Open(ctx, s.Addr(), onMemnet)
		require.ErrorIs(t, err, context.Canceled)
	})
}

func TestOpenJoinsOptionErrors(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		_, err := client.Open(within(t), "127.0.0.1:1", client.DialTimeout(-1), client.Name(strings.Repeat("n", 201)))
		require.ErrorIs(t, err, protocol.BadRequest)
		require.ErrorIs(t, err, protocol.TooLarge)
		c := open(t, testenv.Start(t).Addr())
		_, err = c.NewProducer(client.BatchBytes(0), client.MaxInFlight(100_000))
		require.ErrorIs(t, err, protocol.BadRequest)
		require.ErrorIs(t, err, protocol.TooLarge)
	})
}

func TestOpenUsesTheDefaultAddressAndRefusesMalformedOnes(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var dialled string
		_, err := client.Open(within(t), "", client.Dialer(func(_ context.Context, _, addr string) (net.Conn, error) {
			dialled = addr
			return nil, net.ErrClosed
		}))
		require.ErrorIs(t, err, net.ErrClosed)
		require.Equal(t, client.DefaultAddr, dialled)
		for addr, want := range map[string]string{
			"127.0.0.1": "missing port", "h:": "not a number", "h:x": "not a number", "h:0": "not a number", "h:65536": "not a number",
			"::1:7654": "too many colons", "[::1": "missing", "7654": "missing host", "tcp://h:1": "has no scheme",
		} {
			_, err := client.Open(within(t), addr)
			require.ErrorIs(t, err, client.ErrAddr, addr)
			require.ErrorContains(t, err, want, addr)
		}
	})
}

func TestAPasswordInAnAddressIsNotRepeated(t *testing.T) {
	for _, addr := range []string{"millrace://app:hunter2@127.0.0.1:1", "127.0.0.1:1,app:hunter2@127.0.0.1:1", "app:hunter2,x@127.0.0.1:1"} {
		_, err := client.Open(t.Context(), addr)
		require.ErrorIs(t, err, client.ErrAddr)
		require.NotContains(t, err.Error(), "hunter2")
	}
}

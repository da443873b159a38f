package client_test

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// truncatedReply is too short for any reply.
type truncatedReply struct{}

func (truncatedReply) AppendTo(dst []byte) []byte { return append(dst, 1) }

func TestRequestFailsOnATruncatedResponse(t *testing.T) {
	runSubtest(t, "HELLO", func(t *testing.T) {
		s := listenScript(t)
		opened := ask(func() (*client.Client, error) { return client.Open(t.Context(), s.Addr(), onMemnet) })
		conn := s.Accept()
		conn.Reply(conn.Request(protocol.OpHello), truncatedReply{})
		_, err := opened()
		require.ErrorIs(t, err, protocol.BadRequest)
	})
	runSubtest(t, "SUBSCRIBE", func(t *testing.T) {
		conn, r := read(t, listenScript(t))
		conn.Reply(conn.Request(protocol.OpSubscribe), truncatedReply{})
		r.expect(t, "error")
		require.ErrorIs(t, <-r.errs, protocol.BadRequest)
	})
	for name, opts := range map[string][]client.QueueOption{"OPEN of a topic": nil, "OPEN of a partition": {client.QueuePartition(0)}} {
		runSubtest(t, name, func(t *testing.T) {
			s := listenScript(t)
			_, c := dial(t, s)
			r := startConsuming(t, s, queue(t, c, opts...))
			conn := s.Greet()
			conn.Reply(conn.Request(protocol.OpOpen), truncatedReply{})
			conn.ExpectEnd()
			require.ErrorIs(t, r.fails(t), protocol.BadRequest)
		})
	}
	runSubtest(t, "QUEUE_SUBSCRIBE", func(t *testing.T) {
		s := listenScript(t)
		_, c := dial(t, s)
		r := startConsuming(t, s, queue(t, c, client.QueuePartition(0)))
		conn := s.Greet()
		conn.Open(1)
		conn.Reply(conn.Request(protocol.OpQueueSubscribe), truncatedReply{})
		require.ErrorIs(t, r.fails(t), protocol.BadRequest)
	})
}

func TestGroupMemberRejoinsAfterAMissingPush(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, m := enter(t, s)
		conn.push++
		conn.tell(assigned(start(0, 1, 0)))
		conn.ExpectEnd()
		newTeller(t, s.Greet()).until("join ")
		require.Empty(t, m.hooks, "the push after the gap is not applied")
	})
}

func TestCompactionAndTrimPreviewAreRepeatedOnANewConnection(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		connects := 0
		conn, c := dial(t, s, client.WithHooks(client.Hooks{Connected: func(string) { connects++ }}))
		for op, call := range map[protocol.Opcode]func() ([]protocol.CleanupItem, error){
			protocol.OpTopicCompact: func() ([]protocol.CleanupItem, error) { return c.CompactTopic(t.Context(), "t", 0) },
			protocol.OpTopicTrim:    func() ([]protocol.CleanupItem, error) { return c.TrimTopic(t.Context(), "t", 0, protocol.End, true) },
		} {
			result := ask(call)
			conn.Request(op)
			conn.Drop()
			conn = s.Greet()
			conn.Refuse(conn.Request(op), &protocol.Error{Code: protocol.UnknownTopic})
			_, err := result()
			require.ErrorIs(t, err, protocol.UnknownTopic, op)
		}
		synctest.Wait()
		require.Equal(t, 3, connects)
	})
}

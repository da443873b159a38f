package main

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

func TestMoveOfADeletedTopicDoesNotAdviseCreatingIt(t *testing.T) {
	for want, started := range map[string]bool{
		`there is no topic "t"; millrace topics ls lists them`: false,
		"topic t was deleted during the move":                  true,
	} {
		testenv.Run(t, func(t *testing.T) {
			s := clienttest.ListenWith(t, memnet.Listen)
			r := startOnMemnet(context.Background(), s.Addr(), strings.NewReader(""), "cluster", "move", "t/0", "--from", "aaaa", "--to", "bbbb")
			conn := s.Greet()
			request := conn.Request(protocol.OpClusterChange)
			if started {
				conn.Reply(request, &adminwire.ChangeReply{Node: "bbbb", Changed: true})
				request = conn.Request(protocol.OpClusterStatus)
			}
			conn.Refuse(request, &protocol.Error{Code: protocol.UnknownTopic})
			require.Equal(t, cli.ExitNotFound, <-r.code)
			require.Equal(t, "millrace: UNKNOWN_TOPIC: "+want+"\n", r.Stderr.String())
		})
	}
}

package client_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestGroupsIncompleteAsksForAnEmptyPage(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		incomplete := make(chan bool, 1)
		go func() {
			yes, _ := c.GroupsIncomplete(t.Context())
			incomplete <- yes
		}()
		r := conn.Request(protocol.OpGroupList)
		var ask protocol.TopicList
		require.NoError(t, ask.Decode(r.Payload))
		require.Greater(t, ask.After, "заказы")
		conn.Refuse(r, &protocol.Error{Code: protocol.NoQuorum})
		require.True(t, <-incomplete)
	})
}

package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// A node that was frozen or cut off can pass on a GROUP_JOIN long after the member has joined through another node.
func TestGroupMemberSurvivesItsOwnLateJoin(t *testing.T) {
	for _, instance := range []string{"", "one"} {
		testenv.Run(t, func(t *testing.T) {
			b := testenv.Start(t)
			c := open(t, b.Addr())
			topicOf(t, c, 1)
			share(t, c, 1, 1)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			for batch, err := range joinGroup(t, c, client.Instance(instance)).Batches(ctx) {
				require.NoError(t, err)
				if batch.First() == 1 {
					break
				}
				require.NoError(t, batch.Commit(ctx))
				info, err := c.DescribeGroup(ctx, "g")
				require.NoError(t, err)
				late := &protocol.GroupJoin{Member: info.Members[0].Member, Instance: instance, Topics: []string{"t"}}
				abandoned := open(t, b.Addr())
				require.NoError(t, raw.Of(abandoned).Ask(ctx, protocol.OpGroupJoin, "g", late, new(protocol.GroupPush)))
				require.NoError(t, abandoned.Close())
				testenv.Sleep(time.Second)
				share(t, c, 1, 1)
			}
		})
	}
}

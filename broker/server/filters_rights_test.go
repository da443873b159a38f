package server_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestANarrowerFilterEndsJobsOnlyForAUserWhoMayPurge(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		root := s.as("root")
		worker := s.withToken("worker", everythingBut(access.ResourceGroup, protocol.RightDelete))
		root.create("t")
		root.must(root.call(protocol.OpSubscriptionCreate, 0, 0, "t", &protocol.SubscriptionSpec{Name: "q"}))
		handle := root.open("t", 0).Handle
		root.publish(handle, protocol.LevelDurable, "one", "two")
		readyAfter := func(p *peer, filter string) uint64 {
			p.must(p.call(protocol.OpSubscriptionCreate, protocol.SubscriptionAlter, 0, "t", &protocol.SubscriptionSpec{Name: "q", Match: filter}))
			root.publish(handle, protocol.LevelDurable, "later")
			testenv.Sleep(2 * time.Second)
			var info protocol.SubscriptionInfo
			require.NoError(t, info.Decode(root.must(root.call(protocol.OpSubscriptionShow, 0, 0, "t", &protocol.SubscriptionName{Name: "q"}))))
			return info.Counts.Ready
		}
		require.EqualValues(t, 2, readyAfter(worker, "type=a,b"))
		unlabel := &settingrules.LabelChange{Name: "q", Remove: []string{settingrules.KeepsBacklog}}
		require.ErrorIs(t, worker.refused(worker.call(protocol.OpSubscriptionLabel, 0, 0, "t", unlabel)), protocol.BadRequest)
		require.EqualValues(t, 2, readyAfter(root, "type=a,b,c"))
		require.Empty(t, s.log.about("destroyed"))

		require.Zero(t, readyAfter(root, "type=a"))
		require.Len(t, s.log.about("destroyed"), 1)
		require.Contains(t, s.log.about("destroyed")[0], "removes messages by match")
	})
}

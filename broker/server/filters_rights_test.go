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

func TestANarrowerFilterDiscardsJobsOnlyForAUserWhoMayPurge(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		root := s.as("root")
		worker := s.withToken("worker", everythingBut(access.ResourceGroup, protocol.RightDelete))
		root.create("t")
		root.must(root.call(protocol.OpSubscriptionCreate, 0, 0, "t", &protocol.SubscriptionSpec{Name: "q"}))
		handle := root.open("t", 0).Handle
		root.publish(handle, protocol.LevelDurable, "one", "two")
		const discard = protocol.SubscriptionAlter | protocol.SubscriptionDiscard
		countsAfter := func(p *peer, flags uint16, filter string) protocol.QueueCounts {
			p.must(p.call(protocol.OpSubscriptionCreate, flags, 0, "t", &protocol.SubscriptionSpec{Name: "q", Match: filter}))
			testenv.Sleep(2 * time.Second)
			var info protocol.SubscriptionInfo
			require.NoError(t, info.Decode(root.must(root.call(protocol.OpSubscriptionShow, 0, 0, "t", &protocol.SubscriptionName{Name: "q"}))))
			return info.Counts
		}
		narrower := &protocol.SubscriptionSpec{Name: "q", Match: "type=a"}
		require.ErrorIs(t, worker.refused(worker.call(protocol.OpSubscriptionCreate, discard, 0, "t", narrower)), protocol.Denied)
		require.Equal(t, protocol.QueueCounts{Accepted: 2, Dead: 2}, countsAfter(worker, protocol.SubscriptionAlter, "type=a"))
		unlabel := &settingrules.LabelChange{Name: "q", Remove: []string{settingrules.KeepsBacklog}}
		require.ErrorIs(t, worker.refused(worker.call(protocol.OpSubscriptionLabel, 0, 0, "t", unlabel)), protocol.BadRequest)
		countsAfter(root, discard, protocol.NoFilter)
		require.Empty(t, s.log.about("destroyed"))

		root.publish(handle, protocol.LevelDurable, "three")
		require.Equal(t, protocol.QueueCounts{Accepted: 3, Dead: 2}, countsAfter(root, discard, "type=a"))
		require.Len(t, s.log.about("destroyed"), 1)
		require.Contains(t, s.log.about("destroyed")[0], "removes messages by match")
	})
}

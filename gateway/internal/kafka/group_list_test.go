package kafka

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv"
)

func TestOneGatewayListsEachGroupWithItsType(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := startCluster(t, 2).team("new", 1)
		g.raw("a").receives()
		g.socket().ask(joinRequest("old", nil, "orders"))
		g.socket().ask(&kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: "jobs", MemberID: "a", SubscribedTopicNames: []string{"orders"}})
		list := func(types ...string) (groups []string) {
			for _, gateway := range g.writer.SeedBrokers() {
				r, err := (&kmsg.ListGroupsRequest{TypesFilter: types}).RequestWith(t.Context(), gateway)
				require.NoError(t, err)
				for _, group := range r.Groups {
					groups = append(groups, group.Group+" "+group.GroupType)
				}
			}
			return groups
		}
		require.ElementsMatch(t, []string{"new consumer", "old classic", "jobs share"}, list())
		require.Equal(t, []string{"jobs share"}, list("Share"))
	})
}

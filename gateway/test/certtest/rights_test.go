package certtest

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
)

func allowAdmin(name string) access.Rule {
	return access.Rule{Name: name, Resource: access.ResourceCluster, Rights: access.RightsOf(protocol.RightAdmin)}
}

// denyAdmin leaves Alter on the cluster, with which a principal manages ACLs.
func denyAdmin(name string) access.Rule {
	return access.Rule{Deny: true, Name: name, Resource: access.ResourceCluster, Rights: access.KafkaACL | access.KafkaAlterConfigs}
}

func TestACertificateCannotRemoveItsOwnDenialOfAdmin(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t, "")
		e.addUser("ops", 0)
		e.put(allowAdmin("ops"))
		e.put(denyAdmin("CN=ops,OU=test"))
		manager := e.cluster.Client(client.TLS(e.ca.Issue("ops", unit("test")).Trusting(e.ca)))
		require.ErrorContains(t, manager.RemoveRights(t.Context(), denyAdmin("CN=ops,OU=test")), "only an admin")
		require.NoError(t, manager.AddRules(t.Context(), deny("CN=shop"), denyAdmin("shop")))
	})
}

func TestAManagerOfACLsCannotDenyAnAdminUnderAnotherName(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t, "")
		e.addUser("ops", 0)
		e.addUser("manager", 0)
		e.put(access.Rule{Name: "manager", Resource: access.ResourceCluster, Rights: access.KafkaACL | access.ACLAlter})
		manager := e.cluster.Client(client.TLS(e.ca.Issue("manager").Trusting(e.ca)))
		for granted, denied := range map[string]string{"ops": "CN=ops", "CN=ops": "ops", "mapped": "mapped"} {
			e.put(allowAdmin(granted))
			require.ErrorContains(t, manager.AddRules(t.Context(), denyAdmin(denied)), "only an admin", granted)
			require.NoError(t, e.admin.DeleteRule(t.Context(), allowAdmin(granted)))
		}
		require.NoError(t, manager.AddRules(t.Context(), denyAdmin("CN=ops")))
	})
}

func TestTheOverviewHasTheRightsOfTheCertificateAndItsHost(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t, "")
		e.addUser("shop", access.RoleReadOnly)
		must(e.admin.CreateSubscription(t.Context(), "orders", protocol.SubscriptionSpec{Name: "work"}, false))
		require.NoError(t, e.http(e.ca.Issue("root"), "").try())
		time.Sleep(2 * activity.Interval)
		web := e.web(e.ca.Issue("shop"))
		queuesAfterDenying := func(host string) []activity.NamedQueue {
			e.put(access.Rule{Deny: true, Name: "CN=shop", Pattern: "orders", Rights: access.AllRights, Host: host})
			response := must(web.Get("https://" + e.httpAddr + "/v1/overview"))
			defer response.Body.Close()
			var overview activity.Overview
			require.NoError(t, json.NewDecoder(response.Body).Decode(&overview))
			return overview.Queues
		}
		require.Len(t, queuesAfterDenying("192.0.2.7"), 1)
		require.Empty(t, queuesAfterDenying("127.0.0.0/8"))
	})
}

func TestADeniedCertificateCannotActAsAMemberOfItsUser(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t, "")
		e.addUser("shop", access.RoleConsumer)
		e.put(access.Rule{Deny: true, Name: "CN=shop,OU=test", Resource: access.ResourceGroup, Pattern: "g", Rights: access.AllRights})
		send := func(from string, q kmsg.Request) kmsg.Response {
			return must(e.kafkaClient(e.ca.Issue("shop", unit(from))).SeedBrokers()[0].Request(t.Context(), q))
		}
		beat := kmsg.NewPtrConsumerGroupHeartbeatRequest()
		beat.Group, beat.MemberID, beat.RebalanceTimeoutMillis = "g", "first", 60_000
		beat.SubscribedTopicNames, beat.Topics = []string{"orders"}, []kmsg.ConsumerGroupHeartbeatRequestTopic{}
		joined := send("live", beat).(*kmsg.ConsumerGroupHeartbeatResponse)
		require.Zero(t, joined.ErrorCode)
		beat.MemberEpoch = joined.MemberEpoch

		refused := kerr.GroupAuthorizationFailed.Code
		leave := &kmsg.LeaveGroupRequest{Group: "g", Members: []kmsg.LeaveGroupRequestMember{{MemberID: beat.MemberID}}}
		left := send("test", leave).(*kmsg.LeaveGroupResponse)
		require.True(t, left.ErrorCode == refused || left.Members[0].ErrorCode == refused, "%+v", left)
		require.Equal(t, refused, send("test", beat).(*kmsg.ConsumerGroupHeartbeatResponse).ErrorCode)
		require.Zero(t, send("live", beat).(*kmsg.ConsumerGroupHeartbeatResponse).ErrorCode)
	})
}

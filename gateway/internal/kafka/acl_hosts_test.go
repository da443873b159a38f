package kafka

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestACLHostsApplyToTheClientsAddressOnEveryNode(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, true)
		e.createTopic("audit", 3)
		root := e.asRoot()
		acl := annMay(kmsg.ACLOperationWrite, kmsg.ACLResourceTypeTopic, "audit")
		for _, acl.Host = range []string{"127.1.0.0/24", proxyAddr.String()} {
			require.NoError(t, e.createACL(root, acl))
		}
		acl.Host, acl.PermissionType = "127.1.0.8", kmsg.ACLPermissionTypeDeny
		require.NoError(t, e.createACL(root, acl))

		// A client with SCRAM is forwarded between nodes, and one with PLAIN gets connections to the leaders.
		for _, login := range []kgo.Opt{withSCRAM("ann", annsPassword), withPlain("ann", annsPassword)} {
			for host, want := range map[string]error{"127.1.0.7": nil, "127.1.0.8": kerr.TopicAuthorizationFailed, "127.2.0.1": kerr.TopicAuthorizationFailed} {
				ann := e.franz(login, kgo.Dialer(dialFrom(netip.MustParseAddr(host))), kgo.RecordPartitioner(kgo.ManualPartitioner()),
					kgo.RecordDeliveryTimeout(time.Minute))
				for partition := range int32(3) {
					require.ErrorIs(t, ann.ProduceSync(t.Context(), &kgo.Record{Topic: "audit", Partition: partition}).FirstErr(), want, host)
				}
			}
		}
		var hosts []string
		for _, deleted := range e.deleteACLs(root, kmsg.ACLOperationWrite) {
			require.Zero(t, deleted.ErrorCode)
			hosts = append(hosts, deleted.Host)
		}
		require.Equal(t, []string{"*", "127.1.0.0/24", proxyAddr.String(), "127.1.0.8"}, hosts)
	})
}

func TestACLHostsNeverTakeTheGatewayForItsClient(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		e.createTopic("audit", 1)
		require.NoError(t, e.native.AddRules(t.Context(),
			access.Rule{Name: "ann", Pattern: "audit", Rights: access.KafkaACL | access.RightsOf(protocol.RightWrite), Host: "0.0.0.0/0"},
			access.Rule{Name: "ann", Pattern: "orders", Rights: access.AllRights, Host: "192.0.2.7", Deny: true}))
		for _, topic := range []string{"audit", "orders"} {
			require.ErrorIs(t, e.produceOne(e.franz(withSCRAM("ann", annsPassword), elsewhere), topic), kerr.TopicAuthorizationFailed)
			require.Regexp(t, "audit=denied.* on=.*"+topic+".*--proxy-protocol", e.logged())
			testenv.Sleep(time.Second) // the audit log has a rate limit
		}
	})
}

func TestACLsOfOtherUsersAreStoredDespiteARefusedDeny(t *testing.T) {
	for denied, want := range map[string][]string{"User:ann": {"User:bob"}, "User:*": nil} {
		testenv.Run(t, func(t *testing.T) {
			e := startSecured(t)
			var q kmsg.CreateACLsRequest
			acl := annMay(kmsg.ACLOperationRead, kmsg.ACLResourceTypeTopic, "orders")
			for _, acl.Principal = range []string{"User:ann", "User:bob", "User:*", denied} {
				q.Creations = append(q.Creations, acl)
			}
			q.Creations[3].PermissionType, q.Creations[3].Host = kmsg.ACLPermissionTypeDeny, "app.example.com"
			r, err := q.RequestWith(t.Context(), e.root)
			require.NoError(t, err)
			var stored []string
			for i, result := range r.Results {
				if result.ErrorCode == 0 {
					stored = append(stored, q.Creations[i].Principal)
				}
			}
			require.Equal(t, want, stored)
			require.Len(t, e.users.Table().Rules(), len(want))
		})
	}
}

func TestACLsAreCommittedInBatches(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startSecured(t)
		var q kmsg.CreateACLsRequest
		for i := range 10_001 { // the rules of many native requests
			q.Creations = append(q.Creations, annMay(kmsg.ACLOperationRead, kmsg.ACLResourceTypeTopic, fmt.Sprint("t", i)))
		}
		requests := 0
		e.onRequest = func(string) { requests++ }
		_, err := q.RequestWith(t.Context(), e.root)
		require.NoError(t, err)
		require.Equal(t, len(q.Creations), len(e.users.Table().Rules()))
		e.deleteACLs(e.root, kmsg.ACLOperationAny)
		require.Zero(t, len(e.users.Table().Rules()))
		require.Less(t, requests, 50)
	})
}

func TestACLsBesideANativeRuleAreListedOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startSecured(t)
		require.NoError(t, e.native.PutRule(t.Context(), access.Rule{Name: "ann", Pattern: "orders", Rights: access.RightsOf(protocol.RightRead)}))
		require.NoError(t, e.createACL(e.root, annMay(kmsg.ACLOperationRead, kmsg.ACLResourceTypeTopic, "orders")))
		require.Len(t, e.users.Table().Rules(), 2)
		require.Len(t, e.deleteACLs(e.root, kmsg.ACLOperationRead), 1)
		require.Empty(t, e.users.Table().Rules())
	})
}

func TestACLManagerWithADistinguishedNameCannotAddNativeRules(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const name = `CN=Jo Müller+UID=7,O=a=2Cb:c/d`
		e, ctx := startSecured(t), t.Context()
		_, err := e.native.PutUser(ctx, name, access.UserChange{New: true, Password: new(annsPassword)})
		require.NoError(t, err)
		acl := annMay(kmsg.ACLOperationAlter, kmsg.ACLResourceTypeCluster, clusterResource)
		acl.Principal = "User:" + name
		require.NoError(t, e.createACL(e.root, acl))
		for _, login := range []kgo.Opt{withSCRAM(name, annsPassword), withSHA512(name, annsPassword), withPlain(name, annsPassword)} {
			require.NoError(t, e.createACL(e.franz(login), annMay(kmsg.ACLOperationRead, kmsg.ACLResourceTypeGroup, "g")))
		}
		manager := e.broker.Client(client.User(name, annsPassword))
		marked := access.Rule{Name: name, Pattern: "t", Rights: access.KafkaACL | access.KafkaAll, Host: "::1"}
		require.NoError(t, manager.AddRules(ctx, marked))
		require.ErrorIs(t, manager.PutRule(ctx, marked), protocol.Denied)
		require.ErrorIs(t, manager.AddRules(ctx, marked, mayCertify("root")), protocol.Denied)
	})
}

func TestACLHostsApplyToProducersInAPublishLoop(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startAnnsProducers(t)
		local := inproc.Listen()
		go e.broker.Server.Serve(local)
		e.gateways[0].config.Broker = upstream.New(upstream.Config{Local: local.Dial})
		e.gateways[0].restart()
		e.allow(protocol.RightRead)
		writes := access.Rule{Name: "ann", Pattern: "orders", Rights: access.RightsOf(protocol.RightWrite), Host: "127.1.0.0/16"}
		require.NoError(t, e.native.AddRules(t.Context(), writes))
		e.sockets = nil
		for i := range 2 * minPooled {
			s := e.socketFrom(1 + i%2)
			s.ask(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: plain})
			s.ask(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("\x00ann\x00" + annsPassword)})
			e.sockets = append(e.sockets, s)
		}
		e.poolAfter(poolStreak + 2)
		require.NotZero(t, nodeStat(e.broker.Server, "loop_runs"))

		writes.Deny, writes.Host = true, "127.1.0.2"
		require.NoError(t, e.native.AddRules(t.Context(), writes))
		require.Zero(t, e.sockets[0].produce(batchWith("a")).ErrorCode)
		require.Equal(t, kerr.TopicAuthorizationFailed.Code, e.sockets[1].produce(batchWith("a")).ErrorCode)
	})
}

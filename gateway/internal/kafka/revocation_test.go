package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
)

func (e *env) deletePassword(admin *kgo.Client, user string, mechanism kadm.ScramMechanism) error {
	altered, err := kadm.NewClient(admin).AlterUserSCRAMs(e.t.Context(), []kadm.DeleteSCRAM{{User: user, Mechanism: mechanism}}, nil)
	if err != nil {
		return err
	}
	return altered.Error()
}

func TestAPasswordEndsUnderEveryMechanism(t *testing.T) {
	for _, mechanism := range []kadm.ScramMechanism{kadm.ScramSha256, kadm.ScramSha512} {
		for _, deletes := range []bool{false, true} {
			testenv.Run(t, func(t *testing.T) {
				e, ctx := startGuarded(t, false), t.Context()
				token, _, err := e.native.NewToken(ctx, "ann", time.Time{})
				require.NoError(t, err)
				var running []*kgo.Client
				for _, login := range []func(string, string) kgo.Opt{withSCRAM, withSHA512, withPlain} {
					c := e.franz(login("ann", annsPassword))
					require.NoError(t, c.Ping(ctx))
					running = append(running, c)
				}
				if deletes {
					require.NoError(t, e.deletePassword(e.asRoot(), "ann", mechanism))
				} else {
					require.NoError(t, e.setPassword(e.asRoot(), "ann", mechanism, "the next one"))
					require.NoError(t, e.franz(withPlain("ann", "the next one")).Ping(ctx))
				}
				testenv.Sleep(time.Second)
				tokenWorks := e.franz(withPlain("ann", token)).Ping(ctx) == nil
				require.Equal(t, !deletes, tokenWorks)
				for _, c := range running {
					require.Error(t, c.Ping(ctx))
				}
			})
		}
	}
}

func TestAnOldPasswordGetsNoAdviceAboutAMechanismThatTheBrokerChose(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		require.NoError(t, e.setPassword(e.asRoot(), "ann", kadm.ScramSha512, "the next one"))
		require.ErrorContains(t, e.franz(withPlain("ann", annsPassword)).Ping(t.Context()), "invalid user, password or token")
	})
}

func TestAUserCanMoveToAnotherMechanism(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e, ctx := startSecured(t), t.Context()
		released := access.UserPut{What: access.UserNew} // a request that stores no keys for SHA-512
		require.NoError(t, released.SetPassword(annsPassword, []byte("0123456789abcdef")))
		require.NoError(t, raw.Of(e.native).Ask(ctx, protocol.OpUserPut, "ann", &released, nil))
		require.NoError(t, e.setPassword(e.root, "ann", kadm.ScramSha512, annsPassword))
		require.NoError(t, e.franz(withSCRAM("ann", annsPassword)).Ping(ctx))
		require.NoError(t, e.deletePassword(e.root, "ann", kadm.ScramSha256))
		require.NoError(t, e.franz(withSHA512("ann", annsPassword)).Ping(ctx))
	})
}

func TestAManagerOfCredentialsCannotBecomeAnAdmin(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e, ctx := startSecured(t), t.Context()
		for _, user := range []string{"ann", "deputy", "suspended"} {
			require.NoError(t, e.setPassword(e.root, user, kadm.ScramSha256, annsPassword))
		}
		for _, user := range []string{"deputy", "suspended", "future"} {
			rule := access.Rule{Name: user, Resource: access.ResourceCluster, Rights: access.RightsOf(protocol.RightAdmin)}
			require.NoError(t, e.native.PutRule(ctx, rule))
		}
		denial := func(user string) aclBinding {
			b := annMay(kmsg.ACLOperationAlterConfigs, kmsg.ACLResourceTypeCluster, "kafka-cluster")
			b.Principal, b.PermissionType = "User:"+user, kmsg.ACLPermissionTypeDeny
			return b
		}
		require.NoError(t, e.createACL(e.root, denial("suspended")))
		require.NoError(t, e.createACL(e.root, annMay(kmsg.ACLOperationAlter, kmsg.ACLResourceTypeCluster, "kafka-cluster")))
		manager := e.franz(withSCRAM("ann", annsPassword))

		before := e.users.Table()
		for _, admin := range []string{"root", "deputy", "suspended", "future"} {
			require.ErrorIs(t, e.setPassword(manager, admin, kadm.ScramSha512, "mine"), kerr.ClusterAuthorizationFailed, admin)
		}
		require.ErrorIs(t, e.deletePassword(manager, "deputy", kadm.ScramSha256), kerr.ClusterAuthorizationFailed)
		require.ErrorIs(t, e.createACL(manager, denial("deputy")), kerr.ClusterAuthorizationFailed)
		for user, permission := range map[string]kmsg.ACLPermissionType{"suspended": kmsg.ACLPermissionTypeDeny, "deputy": kmsg.ACLPermissionTypeAllow} {
			filter := kmsg.DeleteACLsRequestFilter{ResourceType: kmsg.ACLResourceTypeAny, ResourcePatternType: kmsg.ACLResourcePatternTypeAny,
				Operation: kmsg.ACLOperationAny, Principal: new("User:" + user), PermissionType: permission}
			r, err := (&kmsg.DeleteACLsRequest{Filters: []kmsg.DeleteACLsRequestFilter{filter}}).RequestWith(ctx, manager)
			require.NoError(t, err)
			require.Equal(t, kerr.ClusterAuthorizationFailed.Code, r.Results[0].MatchingACLs[0].ErrorCode, user)
		}
		require.Same(t, before, e.users.Table())

		require.NoError(t, e.setPassword(manager, "shop", kadm.ScramSha512, "its own"))
		require.NoError(t, e.createACL(manager, denial("shop")))
	})
}

func TestAnOpenTransactionLosesItsRight(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := startGuarded(t, false)
		rule := access.Rule{Name: "ann", Resource: access.ResourceTransaction, Pattern: "shop",
			Rights: access.RightsOf(protocol.RightDescribe, protocol.RightWrite)}
		require.NoError(t, g.native.PutRule(t.Context(), rule))
		p := g.rawProducerOfAnn(implicit)
		require.NoError(t, p.init(time.Minute))
		p.write("a")
		require.NoError(t, g.native.DeleteRule(t.Context(), rule))
		g.cluster.Settle()
		require.Equal(t, kerr.TransactionalIDAuthorizationFailed, p.result(p.request("b")))
		require.Equal(t, kerr.TransactionalIDAuthorizationFailed, p.finish(true))
	})
}

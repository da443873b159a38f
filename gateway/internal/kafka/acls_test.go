package kafka

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// secured is a standalone broker whose only user is the admin root, and one gateway.
type secured struct {
	*env
	users     *guard.Guard
	root      *kgo.Client
	onRequest func(verb string) // may be nil
}

func startSecured(t *testing.T) *secured { return startSecuredWith(t, false) }

// startSecuredWith can make the gateway pass on the addresses of its clients.
func startSecuredWith(t *testing.T, proxy bool) *secured {
	put, token := access.NewToken([8 + access.TokenBytes]byte{1}, time.Time{})
	e := &secured{env: &env{t: t}, users: addRoot(t, vfs.NewMem(), &put)}
	e.broker = testenv.Start(t, brokertest.Options{
		Server: func(o *server.Options) {
			o.Auth, o.Guard = true, e.users
			o.Proxies = []netip.Prefix{netip.PrefixFrom(proxyAddr, 32)}
			refuse := o.Refuse
			o.Refuse = func(verb string) error {
				if e.onRequest != nil {
					e.onRequest(verb)
				}
				return refuse(verb)
			}
		}})
	e.native = e.broker.Client(client.Token(token))
	e.addGateways(1, func(_ int, c *Config) {
		to := upstream.Config{Addr: e.broker.Addr(), Dial: e.broker.Dial, Proxy: proxy}
		if proxy {
			to.Dial = dialFrom(proxyAddr)
		}
		c.Broker, c.Log = upstream.New(to), nil
	})
	e.root = e.franz(withPlain("root", token))
	return e
}

// asRoot returns a Kafka client of the admin.
func (g *guarded) asRoot() *kgo.Client {
	token, _, err := g.native.NewToken(g.t.Context(), "root", time.Time{})
	require.NoError(g.t, err)
	return g.franz(withPlain("root", token))
}

func annMay(op kmsg.ACLOperation, on kmsg.ACLResourceType, name string) aclBinding {
	return aclBinding{ResourceType: on, ResourceName: name, ResourcePatternType: kmsg.ACLResourcePatternTypeLiteral,
		Principal: "User:ann", Host: "*", Operation: op, PermissionType: kmsg.ACLPermissionTypeAllow}
}

func (e *env) createACL(c *kgo.Client, b aclBinding) error {
	r, err := (&kmsg.CreateACLsRequest{Creations: []aclBinding{b}}).RequestWith(e.t.Context(), c)
	require.NoError(e.t, err)
	return kerr.ErrorForCode(r.Results[0].ErrorCode)
}

func (e *env) deleteACLs(c *kgo.Client, op kmsg.ACLOperation) []kmsg.DeleteACLsResponseResultMatchingACL {
	filter := kmsg.DeleteACLsRequestFilter{ResourceType: kmsg.ACLResourceTypeAny, ResourcePatternType: kmsg.ACLResourcePatternTypeAny,
		Operation: op, PermissionType: kmsg.ACLPermissionTypeAny}
	r, err := (&kmsg.DeleteACLsRequest{Filters: []kmsg.DeleteACLsRequestFilter{filter}}).RequestWith(e.t.Context(), c)
	require.NoError(e.t, err)
	require.Zero(e.t, r.Results[0].ErrorCode)
	return r.Results[0].MatchingACLs
}

func TestACLsWithoutAnExactRuleAreRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startSecured(t)
		for name, change := range map[string]func(*aclBinding){
			"an unknown address": func(b *aclBinding) { b.Host = "192.0.2.7" },
			"a group of users":   func(b *aclBinding) { b.Principal = "Group:*" },
			"a delegation token": func(b *aclBinding) { b.ResourceType = kmsg.ACLResourceTypeDelegationToken },
			"any permission":     func(b *aclBinding) { b.PermissionType = kmsg.ACLPermissionTypeAny },
			"any pattern":        func(b *aclBinding) { b.ResourcePatternType = kmsg.ACLResourcePatternTypeMatch },
			"a deny without effect": func(b *aclBinding) {
				*b = annMay(kmsg.ACLOperationDescribeConfigs, kmsg.ACLResourceTypeCluster, clusterResource)
				b.PermissionType = kmsg.ACLPermissionTypeDeny
			},
		} {
			b := annMay(kmsg.ACLOperationRead, kmsg.ACLResourceTypeTopic, "orders")
			change(&b)
			require.ErrorIs(t, e.createACL(e.root, b), kerr.InvalidRequest, name)
		}
		require.Empty(t, e.users.Table().Rules())
	})
}

func TestACLsAllowNothingAfterARefusedDeny(t *testing.T) {
	for refuser, host := range map[string]string{"gateway": "192.0.2.7", "broker": "*"} {
		t.Run(refuser, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				e := startSecured(t)
				if refuser == "broker" {
					e.broker.Fail("RULE_CHANGE", 1, protocol.BadRequest)
				}
				allow := annMay(kmsg.ACLOperationRead, kmsg.ACLResourceTypeTopic, "*")
				deny := annMay(kmsg.ACLOperationRead, kmsg.ACLResourceTypeTopic, "orders")
				deny.PermissionType, deny.Host = kmsg.ACLPermissionTypeDeny, host

				r, err := (&kmsg.CreateACLsRequest{Creations: []aclBinding{allow, deny}}).RequestWith(t.Context(), e.root)
				require.NoError(t, err)
				require.Empty(t, e.users.Table().Rules())
				require.Equal(t, kerr.InvalidRequest.Code, r.Results[0].ErrorCode)
				require.Contains(t, *r.Results[0].ErrorMessage, "not applied")
			})
		})
	}
}

func TestACLsKeepADenyIfAnAllowCannotBeDeleted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startSecured(t)
		rules := []access.Rule{
			{Name: "ann", Match: access.MatchPrefix, Rights: access.RightsOf(protocol.RightRead, protocol.RightDescribe)},
			{Deny: true, Name: "ann", Pattern: "salaries", Rights: access.RightsOf(protocol.RightRead)},
		}
		for _, r := range rules {
			require.NoError(t, e.native.PutRule(t.Context(), r))
		}
		matched := e.deleteACLs(e.root, kmsg.ACLOperationRead)
		require.Equal(t, rules, e.users.Table().Rules())
		require.Equal(t, kerr.InvalidRequest.Code, matched[1].ErrorCode)
	})
}

func TestACLsOfTheClusterLoseTheirDeniesLast(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startSecured(t)
		alter := annMay(kmsg.ACLOperationAlter, kmsg.ACLResourceTypeCluster, clusterResource)
		require.NoError(t, e.createACL(e.root, alter))
		alter.PermissionType = kmsg.ACLPermissionTypeDeny
		require.NoError(t, e.createACL(e.root, alter))
		e.onRequest = func(string) {
			if rules := e.users.Table().Rules(); len(rules) == 1 {
				assert.True(t, rules[0].Deny, "ann can change the rules now")
			}
		}
		e.deleteACLs(e.root, kmsg.ACLOperationAlter)
		require.Empty(t, e.users.Table().Rules())
	})
}

func TestACLsAreFoundWhileOthersAreDeleted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startSecured(t)
		for i := range 300 { // more than a page
			rule := access.Rule{Name: "ann", Pattern: fmt.Sprintf("t%0240d", i), Rights: access.RightsOf(protocol.RightRead)}
			require.NoError(t, e.native.PutRule(t.Context(), rule))
		}
		pages := 0
		e.onRequest = func(verb string) {
			if verb != "RULE_LIST" {
				return
			}
			if pages++; pages == 2 {
				assert.NoError(t, e.users.Change(func(table *auth.Table) (*auth.Table, error) { return table.DeleteRule(table.Rules()[0]) }))
			}
		}
		e.deleteACLs(e.root, kmsg.ACLOperationRead)
		require.Empty(t, e.users.Table().Rules())
	})
}

func TestACLsGiveANativeClientOnlyTheirPartOfARight(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e, ctx := startGuarded(t, false), t.Context()
		root, ann := e.asRoot(), e.cluster.Client(client.User("ann", annsPassword))
		alter := func(id protocol.SettingID, value uint64) error {
			return raw.Of(ann).Ask(ctx, protocol.OpTopicAlter, "orders",
				&protocol.TopicSettings{{ID: id, Value: value}}, nil)
		}
		for range 2 {
			require.NoError(t, e.createACL(root, annMay(kmsg.ACLOperationAlter, kmsg.ACLResourceTypeTopic, "orders")))
		}
		require.Equal(t, 1, strings.Count(e.logged(), `what=ACL_ADD on="allow user ann topic exact \"orders\" kafka:alter"`))
		require.NoError(t, alter(protocol.SettingPartitions, 4))
		require.ErrorIs(t, alter(protocol.SettingRetentionBytes, 1<<30), protocol.Denied)

		e.deleteACLs(root, kmsg.ACLOperationAlter)
		require.Regexp(t, `user=root .*what=ACL_REMOVE`, e.logged())
		require.NoError(t, e.createACL(root, annMay(kmsg.ACLOperationAlterConfigs, kmsg.ACLResourceTypeTopic, "orders")))
		require.ErrorIs(t, alter(protocol.SettingPartitions, 5), protocol.Denied)
		require.NoError(t, alter(protocol.SettingRetentionBytes, 1<<30))

		// The rights create and alter have no effect on the cluster, unlike the operations of those names.
		require.NoError(t, e.native.PutRule(ctx, access.Rule{Subject: access.SubjectEveryone, Resource: access.ResourceCluster,
			Rights: access.RightsOf(protocol.RightCreate, protocol.RightAlter, protocol.RightDescribe)}))
		all, asAnn := annMay(kmsg.ACLOperationAll, kmsg.ACLResourceTypeCluster, clusterResource), e.franz(withSCRAM("ann", annsPassword))
		require.ErrorIs(t, e.createACL(asAnn, all), kerr.ClusterAuthorizationFailed)
		require.ErrorIs(t, raw.Of(ann).Ask(ctx, protocol.OpRuleList, "", &access.RuleList{}, nil), protocol.Denied)
		require.NoError(t, e.createACL(root, all))
		require.NoError(t, e.createACL(asAnn, annMay(kmsg.ACLOperationRead, kmsg.ACLResourceTypeGroup, "g")))
		_, err := ann.PutUser(ctx, "ann", access.UserChange{Roles: new(access.RoleAdmin)})
		require.ErrorIs(t, err, protocol.Denied)
	})
}

func TestACLsNeedAuthentication(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		require.ErrorIs(t, e.createACL(e.franz(), annMay(kmsg.ACLOperationRead, kmsg.ACLResourceTypeTopic, "orders")), kerr.SecurityDisabled)
	})
}

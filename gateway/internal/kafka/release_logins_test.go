//go:build !skiplong

package kafka

import (
	"fmt"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	core "github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/compat"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// The passwords of logins_round in test/compat/testdata/make-data.sh.
const (
	storedAdminPassword = "admin-fixture-password"
	storedBothPassword  = "app-fixture-password"
	storedKafkaPassword = "kafka-fixture-password"
)

func TestLoginsAndACLsOfTheReleaseOpenWhole(t *testing.T) {
	system.DependOnSources()
	for _, r := range compat.Releases {
		if !r.Since("0.7.0") {
			continue
		}
		for _, source := range []string{"data", "member", "member.tar"} {
			t.Run(r.Version+"/"+source, func(t *testing.T) {
				testenv.Run(t, func(t *testing.T) {
					e := startOnStoredUsers(t, filepath.Join(unpackStored(t, r, "logins"), source))
					for _, round := range []string{"0", "1"} {
						requireStoredLogins(t, e, round)
						requireStoredACLs(t, e, round)
					}
				})
			})
		}
	}
}

// startOnStoredUsers is startOnStored with authentication. e.native is an admin.
func startOnStoredUsers(t *testing.T, source string) *env {
	admin := client.User("admin", storedAdminPassword)
	if filepath.Base(source) == "member" {
		c := clustertest.New(t, clustertest.Options{Server: func(o *server.Options) { o.Auth = true }})
		node := c.NewNodeWith(source)
		node.Start()
		c.Settle()
		return withGateway(&env{t: t, cluster: c, native: c.Client(admin)}, upstream.Config{Addr: node.Addr, Dial: c.Dial})
	}
	if filepath.Ext(source) == ".tar" {
		source = restoreStored(t, source)
	}
	var disk vfs.FS
	b := testenv.Start(t, brokertest.Options{Dir: source,
		Broker: func(o *core.Options) { disk = o.FS },
		Server: func(o *server.Options) {
			users, err := guard.Open(disk, func() int64 { return time.Now().UnixNano() }, slog.New(slog.DiscardHandler))
			require.NoError(t, err)
			o.Auth, o.Guard = true, users
		}})
	return withGateway(&env{t: t, broker: b, native: b.Client(admin)}, upstream.Config{Addr: b.Addr(), Dial: b.Dial})
}

func withGateway(e *env, to upstream.Config) *env {
	e.addGateways(1, func(_ int, c *Config) { c.Broker = upstream.New(to) })
	return e
}

// requireStoredLogins checks the keys of a round's users, and the rule for a certificate.
func requireStoredLogins(t *testing.T, e *env, round string) {
	ctx, both, kafka := t.Context(), "both-"+round, "kafka-"+round
	require.NoError(t, e.franz(withSHA512(both, storedBothPassword)).Ping(ctx))
	require.NoError(t, e.franz(withSCRAM(both, storedBothPassword)).Ping(ctx))
	require.NoError(t, e.franz(withSHA512(kafka, storedKafkaPassword)).Ping(ctx))
	require.ErrorIs(t, e.franz(withSHA512(kafka, storedBothPassword)).Ping(ctx), kerr.SaslAuthenticationFailed)

	users, err := kadm.NewClient(e.franz(withSCRAM("admin", storedAdminPassword))).DescribeUserSCRAMs(ctx, kafka)
	require.NoError(t, err)
	require.Equal(t, []kadm.CredInfo{{Mechanism: kadm.ScramSha512, Iterations: 8192}}, users[kafka].CredInfos)

	for user, allowed := range map[string]bool{both: true, kafka: false} {
		certify := access.RuleCheck{Right: protocol.RightWrite, Resource: access.ResourceCertificate, Name: user}
		answer, err := e.native.CheckAccess(ctx, "gateway-"+round, certify)
		require.NoError(t, err)
		require.Equal(t, allowed, answer.Allowed, user)
	}
}

// requireStoredACLs checks that Kafka's API lists the ACLs of a round as they were created, and that they apply.
func requireStoredACLs(t *testing.T, e *env, round string) {
	both, kafka, orders := "both-"+round, "kafka-"+round, "orders-"+round
	require.ElementsMatch(t, []string{
		"ALLOW WRITE on TOPIC PREFIXED " + orders + ".",
		"ALLOW DESCRIBE_CONFIGS on TOPIC PREFIXED " + orders + ".",
		"DENY WRITE on TOPIC LITERAL " + orders + ".secret",
		"ALLOW READ on GROUP LITERAL billing",
		"ALLOW IDEMPOTENT_WRITE on CLUSTER LITERAL kafka-cluster",
	}, storedACLsOf(t, e, kafka))
	require.ElementsMatch(t, []string{
		"ALLOW ALL on TOPIC LITERAL " + orders + ".eu",
		"ALLOW ALTER_CONFIGS on GROUP PREFIXED bill",
		"ALLOW WRITE on TRANSACTIONAL_ID LITERAL till",
	}, storedACLsOf(t, e, both))

	for user, password := range map[string]string{both: storedBothPassword, kafka: storedKafkaPassword} {
		producer := e.franz(withSHA512(user, password))
		require.NoError(t, e.produceOne(producer, orders+".eu"), user)
		require.ErrorIs(t, e.produceOne(producer, orders+".secret"), kerr.TopicAuthorizationFailed, user)
	}
}

func storedACLsOf(t *testing.T, e *env, user string) (acls []string) {
	filter := kmsg.DescribeACLsRequest{Principal: new("User:" + user), ResourceType: kmsg.ACLResourceTypeAny,
		ResourcePatternType: kmsg.ACLResourcePatternTypeAny, Operation: kmsg.ACLOperationAny, PermissionType: kmsg.ACLPermissionTypeAny}
	described, err := filter.RequestWith(t.Context(), e.franz(withSCRAM("admin", storedAdminPassword)))
	require.NoError(t, err)
	for _, on := range described.Resources {
		for _, acl := range on.ACLs {
			acls = append(acls, fmt.Sprintf("%s %s on %s %s %s", acl.PermissionType, acl.Operation, on.ResourceType, on.ResourcePatternType, on.ResourceName))
		}
	}
	return acls
}

package certtest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestANewUserDoesNotTakeOverAnAdminsCertificate(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t, "")
		certificate := e.ca.Issue("ops")
		e.addUser("CN=ops", access.RoleAdmin)
		e.put(access.Rule{Name: "gateway", Resource: access.ResourceCertificate, Pattern: "CN=ops", Rights: write})
		e.expect(true, e.clients(certificate))

		e.addUser("ops", 0)
		e.cluster.Settle()
		for name, publish := range e.clients(certificate) {
			require.NoError(t, publish.try(), name)
		}
	})
}

func TestAnAdminCannotGiveItsOwnCertificateToAnotherUser(t *testing.T) {
	for name, mapping := range map[string]string{"common name": "", "mapped": "RULE:^CN=(.*)$/$1/"} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				e := start(t, mapping)
				ctx := t.Context()
				certificate := client.TLS(e.ca.Issue("laptop").Trusting(e.ca))
				var root *client.Client
				for _, node := range e.cluster.Nodes {
					root = node.Client(client.Token(e.token), certificate)
					_, err := root.PutUser(ctx, "laptop", access.UserChange{New: true})
					require.ErrorContains(t, err, `would log in as user "laptop" instead of "root"`)
				}
				rehearse := func(key string, request *rpc.Preflight) error {
					return raw.Of(root).Ask(ctx, protocol.OpRehearse, key, &rpc.Rehearsal{Request: *request}, nil)
				}
				creation := rpc.PreflightOf(protocol.OpUserPut, 0, &access.UserPut{What: access.UserNew})
				require.ErrorContains(t, rehearse("laptop", creation), "would log in as user")
				revocation := access.Rule{Deny: true, Subject: access.SubjectEveryone, Pattern: "laptop",
					Resource: access.ResourceCertificate, Rights: access.RightsOf(protocol.RightWrite)}
				adding := &access.RuleChange{Items: access.Batch([]access.Rule{revocation})}
				revoking := rpc.PreflightOf(protocol.OpRuleChange, 0, adding)
				require.ErrorContains(t, rehearse("", revoking), "would revoke")

				_, err := root.PutUser(ctx, "laptop", access.UserChange{New: true, Roles: new(access.RoleAdmin)})
				require.NoError(t, err, "the certificate still logs in as an admin")
				demotion := access.UserChange{Roles: new(access.RoleConsumer)}
				_, err = root.PutUser(ctx, "laptop", demotion)
				require.ErrorContains(t, err, "would log in as user")

				must(e.admin.PutUser(ctx, "laptop", demotion))
				e.cluster.Settle()
				_, err = root.PutUser(ctx, "shop", access.UserChange{New: true})
				require.NoError(t, err, "a change by someone else does not block an open connection")
			})
		})
	}
}

func TestANewUserDoesNotDisplaceAnAdminsPasswordOrToken(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t, "")
		must(e.admin.PutUser(t.Context(), "root", access.UserChange{Password: new("root's password")}))
		must(e.admin.PutUser(t.Context(), "guest", access.UserChange{New: true, Password: new("guest's password")}))
		e.addUser("laptop", 0)
		e.addUser("shop", access.RoleProducer)
		e.cluster.Settle()
		as := func(certificate string, login client.Option) error {
			return e.native(client.TLS(e.ca.Issue(certificate).Trusting(e.ca)), login).try()
		}

		require.NoError(t, as("laptop", client.User("root", "root's password")))
		require.NoError(t, as("laptop", client.Token(e.token)))
		require.ErrorIs(t, as("laptop", client.User("root", "a guess")), protocol.Unauthenticated)

		_, unknownToken := access.NewToken([8 + access.TokenBytes]byte{2}, time.Time{})
		for _, other := range []client.Option{client.User("guest", "guest's password"), client.User("gone", "stale"), client.Token(unknownToken)} {
			require.NoError(t, as("shop", other), "the certificate decides")
			require.ErrorIs(t, as("laptop", other), protocol.Denied)
		}
	})
}

func TestANewUserDoesNotTakeOverAGatewaysCertificate(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t, "")
		e.addUser("shop", access.RoleProducer)
		e.addUser("transport", access.RoleAdmin) // the name in the gateway's certificate
		e.addUser("guest", 0)
		e.cluster.Settle()

		require.NoError(t, e.kafka(e.ca.Issue("shop")).try())
		require.ErrorIs(t, e.kafka(e.ca.Issue("guest")).try(), kerr.TopicAuthorizationFailed)
	})
}

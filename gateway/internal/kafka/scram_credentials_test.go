package kafka

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	saslscram "github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
)

func withSHA512(user, password string) kgo.Opt {
	return kgo.SASL(saslscram.Auth{User: user, Pass: password}.AsSha512Mechanism())
}

func (e *env) setPassword(admin *kgo.Client, user string, mechanism kadm.ScramMechanism, password string) error {
	upsert := kadm.UpsertSCRAM{User: user, Mechanism: mechanism, Iterations: 4096, Password: password}
	altered, err := kadm.NewClient(admin).AlterUserSCRAMs(e.t.Context(), nil, []kadm.UpsertSCRAM{upsert})
	if err != nil {
		return err
	}
	return altered.Error()
}

func TestSHA512KeysEndWithTheirPassword(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e, ctx := startGuarded(t, false), t.Context()
		ann := e.franz(withSHA512("ann", annsPassword))
		require.NoError(t, e.produceOne(ann, "orders"))
		require.NoError(t, ann.Ping(ctx))
		wrong := e.franz(withSHA512("ann", "wrong")).Ping(ctx)
		require.ErrorContains(t, wrong, "millrace user passwd")
		require.EqualError(t, e.franz(withSHA512("nobody", "wrong")).Ping(ctx), wrong.Error())

		var released access.UserPut // a request that stores no keys for SHA-512
		require.NoError(t, released.SetPassword("the next one", []byte("0123456789abcdef")))
		require.NoError(t, raw.Of(e.native).Ask(ctx, protocol.OpUserPut, "ann", &released, nil))
		require.EqualError(t, e.franz(withSHA512("ann", "the next one")).Ping(ctx), wrong.Error())
		require.Contains(t, e.logged(), `why="the password has no keys for SCRAM-SHA-512`)
		require.Error(t, ann.Ping(ctx))
	})
}

func TestSHA512AndSHA256CredentialsAreSeparate(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e, ctx := startGuarded(t, false), t.Context()
		root := e.asRoot()
		admin := kadm.NewClient(root)
		require.NoError(t, e.setPassword(root, "bob", kadm.ScramSha512, "long"))
		require.NoError(t, e.setPassword(root, "bob", kadm.ScramSha256, "short"))
		require.NoError(t, e.franz(withSHA512("bob", "long")).Ping(ctx))
		require.Contains(t, e.logged(), `what=SCRAM_PUT on="bob SCRAM-SHA-512"`)

		_, err := admin.AlterUserSCRAMs(ctx, []kadm.DeleteSCRAM{{User: "bob", Mechanism: kadm.ScramSha512}}, nil)
		require.NoError(t, err)
		require.Contains(t, e.logged(), `what=SCRAM_DELETE on="bob SCRAM-SHA-512"`)
		require.ErrorIs(t, e.franz(withSHA512("bob", "long")).Ping(ctx), kerr.SaslAuthenticationFailed)
		require.NoError(t, e.franz(withSCRAM("bob", "short")).Ping(ctx))
		users, err := admin.DescribeUserSCRAMs(ctx)
		require.NoError(t, err)
		require.Len(t, users, 2, "root has only tokens")
		require.Equal(t, []kadm.CredInfo{{Mechanism: kadm.ScramSha256, Iterations: 4096}}, users["bob"].CredInfos)
		quotas, err := kadm.NewClient(root).DescribeClientQuotas(ctx, false, nil)
		require.NoError(t, err, "kafka-configs.sh needs it to describe users")
		require.Empty(t, quotas)

		require.NoError(t, e.setPassword(root, "root", kadm.ScramSha512, "first"))
		require.NoError(t, e.setPassword(e.franz(withSHA512("root", "first")), "root", kadm.ScramSha512, "second"), "the caller's own")
	})
}

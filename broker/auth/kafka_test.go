package auth_test

import (
	"bytes"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
)

func TestTableOfLevel6StaysReadable(t *testing.T) {
	stored, err := os.ReadFile("testdata/level6.json")
	require.NoError(t, err)
	table, err := auth.Decode(stored)
	require.NoError(t, err)
	again, err := table.Encode()
	require.NoError(t, err)
	require.JSONEq(t, string(stored), string(again))

	want := scram.Keys{Mechanism: scram.Mechanism512, Iterations: 4096, Salt: "0123456789abcdef"}
	require.NoError(t, want.SetPassword("pencil"))
	require.Equal(t, want, table.User("shop").Keys(scram.Mechanism512))
	require.True(t, table.View("gateway").MayCertify(table.View("shop")))
	check, err := table.Explain("shop", &access.RuleCheck{Right: protocol.RightDescribe, Name: "_schemas"})
	require.NoError(t, err)
	require.Equal(t, access.RuleCheckReply{Allowed: true, Reason: `allow user shop topic prefix "" kafka:read,alter-configs`}, check)

	fake, known := table.Keys("nobody", scram.Mechanism512)
	require.False(t, known)
	require.NoError(t, fake.Check())
	require.Equal(t, want.Iterations, fake.Iterations, "another count would show that there is no such user")

	_, err = auth.Decode(bytes.Replace(stored, []byte(`"stored_key": "`), []byte(`"stored_key": "00`), 1))
	require.ErrorContains(t, err, "keys of 65 and 64 bytes")
}

// viewWithRules returns the view of a user without roles, who is the subject of all the rules.
func viewWithRules(t *testing.T, rules ...access.Rule) *auth.View {
	table, _, err := auth.New([auth.SecretSize]byte{}).PutUser("ann", &access.UserPut{What: access.UserNew}, 1)
	require.NoError(t, err)
	for _, r := range rules {
		r.Name = "ann"
		table, err = table.PutRule(r)
		require.NoError(t, err)
	}
	return table.View("ann")
}

func TestNativeDenyOnTheClusterOverridesACLs(t *testing.T) {
	for _, denied := range []access.Rights{access.AllRights, access.RightsOf(protocol.RightCreate, protocol.RightAlter)} {
		v := viewWithRules(t,
			access.Rule{Resource: access.ResourceCluster, Rights: access.KafkaACL | access.KafkaAll},
			access.Rule{Resource: access.ResourceCluster, Rights: denied, Deny: true})
		require.False(t, v.Allows(access.ResourceTopic, "orders", protocol.RightCreate), denied)
		require.Zero(t, v.Operations(access.ResourceCluster, "")&access.ACLAlter, denied)
	}
}

// The broker fences the late attempts of a request only for users who have some right to change something.
func TestACLForAPartOfAlterCountsAsSomeRight(t *testing.T) {
	for _, r := range []access.Rule{
		{Pattern: "orders", Rights: access.KafkaACL | access.KafkaAlterConfigs},
		{Pattern: "orders", Rights: access.KafkaACL | access.ACLAlter},
		{Resource: access.ResourceCluster, Rights: access.KafkaACL | access.ACLAlter},
	} {
		v := viewWithRules(t, r)
		require.True(t, v.Some(r.Resource, protocol.RightAlter), r.String())
		require.False(t, v.Allows(r.Resource, r.Pattern, protocol.RightAlter), r.String())
	}
}

func TestOnlyAnACLGetsKafkasAnswer(t *testing.T) {
	acl := viewWithRules(t, access.Rule{Pattern: "orders", Rights: access.KafkaACL | access.ACLDescribe})
	require.True(t, acl.MayBeAssigned("orders"))
	require.True(t, acl.OnlyACLs())

	native := viewWithRules(t, access.Rule{Pattern: "orders", Rights: access.RightsOf(protocol.RightDescribe)})
	require.False(t, native.MayBeAssigned("orders"))
	require.False(t, native.OnlyACLs())

	unknown := auth.New([auth.SecretSize]byte{}).View("nobody")
	require.False(t, unknown.MayBeAssigned("orders"))
	require.False(t, unknown.OnlyACLs())
}

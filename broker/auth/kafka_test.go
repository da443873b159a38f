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

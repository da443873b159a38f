package guard

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// anyChange returns a change of a few users, tokens, rules and topics, which may be refused.
func anyChange(rng *rand.Rand) func(*auth.Table) (*auth.Table, error) {
	name, other, kind := fmt.Sprint("u", rng.IntN(6)), fmt.Sprint("k", rng.IntN(6)), rng.IntN(11)
	rule := access.Rule{Subject: access.SubjectEveryone, Pattern: other, Rights: access.RightsOf(protocol.RightRead)}
	key := strings.Repeat("k", 32)
	password := access.UserPut{What: access.UserPassword | access.UserRoles, Roles: access.RoleAdmin, Iterations: 4096 + rng.Uint32N(2), Salt: key[:16], StoredKey: key, ServerKey: key}
	return func(t *auth.Table) (*auth.Table, error) {
		switch kind {
		case 0:
			return t.DeleteUser(name)
		case 1:
			return t.PutToken(name, &access.TokenPut{ID: other, Hash: key}, 2)
		case 2:
			return t.PutToken(name, &access.TokenPut{ID: other}, 3)
		case 3, 4:
			return t.PutRule(rule)
		case 5:
			return t.DeleteRule(rule)
		case 6:
			return t.NoteTopic(other, name, func(topic string) bool { return topic != "k0" }), nil
		case 7:
			return t.ForgetTopic(other), nil
		case 8:
			next, _, err := t.PutUser(name, &password, 4)
			return next, err
		}
		return put(name)(t)
	}
}

// describe returns all that a table holds, and what it derives from that.
func describe(t *testing.T, table *auth.Table) string {
	body, err := table.Encode()
	require.NoError(t, err)
	fake, _ := table.Verifier("nobody")
	return fmt.Sprint(string(body), table.Len(), table.Admins(), fake.Iterations)
}

func TestEditsSurvivePowerCutsAndFailedCalls(t *testing.T) {
	rng, disk := rand.New(rand.NewPCG(1, 2)), vfs.NewMem()
	var images []*vfs.Mem
	appends := 0
	g := open(t, vfs.Fault(disk, func(op vfs.Op) error {
		images = append(images, disk.Crash(rng))
		if op.Kind == vfs.OpWrite && op.Name == File {
			appends++
		}
		if op.Kind == vfs.OpSync && appends > 0 && rng.IntN(30) == 0 {
			return syscall.EIO
		}
		return nil
	}))
	require.NoError(t, g.Change(put("first")))
	allowed := []string{describe(t, g.Table())} // the last confirmed table, and the failed ones since
	for range 200 {
		images = nil
		change := anyChange(rng)
		if next, err := change(g.Table()); err == nil {
			allowed = append(allowed, describe(t, next))
		}
		err := g.Change(change)
		for _, image := range images {
			require.Contains(t, allowed, describe(t, open(t, image).Table()))
		}
		if err == nil {
			allowed = []string{describe(t, g.Table())}
			require.Equal(t, allowed[0], describe(t, open(t, disk.Crash(rng)).Table()))
		}
	}
	require.Greater(t, appends, 100)
}

func TestNodeThatInstallsEditsHasTheProposersTable(t *testing.T) {
	rng, disk := rand.New(rand.NewPCG(3, 4)), vfs.NewMem()
	proposer, node := open(t, vfs.NewMem()), open(t, disk)
	var body []byte
	for range 300 {
		change := anyChange(rng)
		want, err := change(proposer.Table())
		if err != nil {
			continue
		}
		text, isEdit, err := proposer.Plan(body, change)
		require.NoError(t, err)
		if !isEdit {
			body = nil
		}
		body = append(body, text...)
		require.NoError(t, proposer.Install(body))
		if rng.IntN(3) > 0 { // otherwise it applies several changes at once
			require.NoError(t, node.Install(body))
			require.Equal(t, describe(t, want), describe(t, node.Table()))
			require.Equal(t, describe(t, want), describe(t, open(t, disk).Table()))
		}
	}
}

func openFile(t *testing.T, file []byte) (*Guard, error) {
	disk := vfs.NewMem()
	require.NoError(t, sealed.WriteFile(disk, File, file))
	return Open(disk, nil, discard)
}

// The stored file ends with edits that add a token and a rule, and remove the user "gone".
func TestStoredEditsStayReadableAndDamageNeverUndoesOne(t *testing.T) {
	file, err := os.ReadFile("testdata/ACCESS-2")
	require.NoError(t, err)
	g, err := openFile(t, file)
	require.NoError(t, err)
	require.Nil(t, g.Table().User("gone"))
	require.Equal(t, "k1", g.Table().User("app").Tokens[0].ID)
	require.Equal(t, "orders", g.Table().Rules()[0].Pattern)
	want := describe(t, g.Table())

	for i := range file {
		flipped := slices.Clone(file)
		flipped[i] ^= 1
		for _, damaged := range [][]byte{flipped, file[:i]} {
			if g, err := openFile(t, damaged); err == nil {
				require.Equal(t, want, describe(t, g.Table()), "byte %d", i)
			}
		}
	}
}

func TestInvalidEditsAreRefused(t *testing.T) {
	body, err := auth.New([auth.SecretSize]byte{}).Encode()
	require.NoError(t, err)
	for _, edits := range []string{
		`{"edit":{"rules":{"at":1,"remove":1}}}`,
		`{"edit":{"users":[{"name":" ap","roles":""}]}}`,
		`{"edit":{"future":1}}`,
		`{"edit":{}}` + "\n{}",
	} {
		_, err := auth.Decode([]byte(string(body) + "\n" + edits))
		require.ErrorContains(t, err, "edit ", edits)
	}
}

package backup

import (
	"crypto/sha256"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// usersIn opens the users of a stopped broker.
func usersIn(t *testing.T, dir string) *guard.Guard {
	disk, err := vfs.OS(dir)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, disk.Close()) })
	g, err := guard.Open(disk, func() int64 { return 1 }, nil)
	require.NoError(t, err)
	return g
}

func TestARestoreToAnEarlierPointRevivesNoRevokedLogin(t *testing.T) {
	b := brokertest.Start(t)
	sent(t, open(t, b.Addr()), "orders", "paid")
	b.Stop()
	g := usersIn(t, b.Dir())
	setPassword := func(name, password string) {
		put, err := (&access.UserChange{New: g.Table().User(name) == nil, Password: &password}).Request(make([]byte, 16))
		require.NoError(t, err)
		require.NoError(t, g.Change(func(table *auth.Table) (*auth.Table, error) {
			next, _, err := table.PutUser(name, &put, 1)
			return next, err
		}))
	}
	putToken := func(m access.TokenPut) {
		require.NoError(t, g.Change(func(table *auth.Table) (*auth.Table, error) { return table.PutToken("shop", &m, 1) }))
	}
	const stolen, kept, added = "00000000000000aa", "00000000000000bb", "00000000000000cc"
	hash := strings.Repeat("h", sha256.Size)
	store := t.TempDir()
	f := &follower{env: quiet(), store: backupstore.Directory(store), source: FromDirectory(quiet(), b.Dir(), Options{}).cut}
	f.o.Every, f.o.FullEvery = time.Second, 24*time.Hour

	for _, name := range []string{"shop", "rotated", "removed"} {
		setPassword(name, "the first password")
	}
	putToken(access.TokenPut{ID: stolen, Hash: hash})
	putToken(access.TokenPut{ID: kept, Hash: hash})
	require.NoError(t, f.round(t.Context()))
	before := f.current.Last().String()
	archive := filepath.Join(t.TempDir(), "before.tar")
	must(t, "backup", b.Dir(), archive)

	putToken(access.TokenPut{ID: stolen})
	putToken(access.TokenPut{ID: added, Hash: hash})
	setPassword("rotated", "the second password")
	setPassword("intruder", "the second password")
	revocation := access.Rule{Subject: access.SubjectEveryone, Deny: true, Resource: access.ResourceCertificate, Pattern: "shop", Rights: access.RightsOf(protocol.RightWrite)}
	require.NoError(t, g.Change(func(table *auth.Table) (*auth.Table, error) { return table.PutRule(revocation) }))
	require.NoError(t, g.Change(func(table *auth.Table) (*auth.Table, error) { return table.DeleteUser("removed") }))
	require.NoError(t, f.round(t.Context()))

	requireRevoked := func() {
		dir := filepath.Join(t.TempDir(), "restored")
		notes := strings.Join(must(t, "restore", store, dir, "--at", before).Notes, "\n")
		require.Contains(t, notes, "were revoked later, and are not restored: "+stolen)
		table := usersIn(t, dir).Table()
		require.Equal(t, 2, table.Len())
		require.False(t, table.User("rotated").Info().Password, "neither password is known to be safe")
		shop := table.User("shop").Info()
		require.True(t, shop.Password)
		require.Equal(t, []access.TokenInfo{{ID: kept, Created: 1}}, shop.Tokens)
		require.Equal(t, []access.Rule{revocation}, table.Rules())
	}
	requireRevoked()

	// Damage in a later point hides neither the wanted point nor the revocations before the damage.
	setPassword("another", "the third password")
	require.NoError(t, f.round(t.Context()))
	records, err := filepath.Glob(filepath.Join(store, "*", "*.record"))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(records[len(records)-1], []byte("damaged"), 0o600))
	requireRevoked()

	notes := must(t, "restore", archive, filepath.Join(t.TempDir(), "from file")).Notes
	require.Contains(t, strings.Join(notes, "\n"), stolen+" of shop", "an archive cannot know, so the operator is told")
}

package guard

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

var discard = slog.New(slog.DiscardHandler)

func open(t testing.TB, disk vfs.FS) *Guard {
	g, err := Open(disk, func() int64 { return int64(time.Hour) }, discard)
	require.NoError(t, err)
	return g
}

// put is a change that makes a user.
func put(name string) func(*auth.Table) (*auth.Table, error) {
	return func(t *auth.Table) (*auth.Table, error) {
		next, _, err := t.PutUser(name, &access.UserPut{What: access.UserNew}, 1)
		return next, err
	}
}

// TestChangesSurviveAPowerCutAtEverySync: what was acknowledged is there, and never a part of a change.
func TestChangesSurviveAPowerCutAtEverySync(t *testing.T) {
	disk := vfs.NewMem()
	g := open(t, disk)
	acked := 0
	var images []*vfs.Mem
	var least []int
	disk.OnSync(func(string, string) {
		for seed := range uint64(4) {
			images, least = append(images, disk.Crash(rand.New(rand.NewPCG(seed, 1)))), append(least, acked)
		}
	})
	for i := range 10 {
		require.NoError(t, g.Change(put(fmt.Sprint("u", i))))
		acked = i + 1
	}
	require.NotEmpty(t, images)
	for i, image := range images {
		again := open(t, image)
		n := len(again.Table().Users())
		require.GreaterOrEqual(t, n, least[i])
		require.LessOrEqual(t, n, least[i]+1)
		if n > 0 {
			a, _ := g.Table().Verifier("stranger")
			b, _ := again.Table().Verifier("stranger")
			require.Equal(t, a, b, "what strangers are shown does not change with a restart")
		}
	}
}

func TestAChangeThatIsNotWrittenIsNotInForce(t *testing.T) {
	broken := errors.New("broken disk")
	fail := false
	disk := vfs.Fault(vfs.NewMem(), func(vfs.Op) error {
		if fail {
			return broken
		}
		return nil
	})
	g := open(t, disk)
	require.NoError(t, g.Change(put("first")))
	before := g.Table()
	fail = true
	require.ErrorIs(t, g.Change(put("second")), protocol.StorageFailed)
	require.Same(t, before, g.Table())
	fail = false
	require.ErrorIs(t, g.Change(put("first")), protocol.Exists)
	require.NoError(t, g.Change(put("second")))
	require.Len(t, open(t, disk).Table().Users(), 2)
}

func TestADamagedOrForeignFileIsNotAnEmptyOne(t *testing.T) {
	disk := vfs.NewMem()
	require.NoError(t, open(t, disk).Change(put("app")))
	body, _, err := sealed.ReadEither(disk, File, Kind, NewestVersion)
	require.NoError(t, err)
	require.NoError(t, sealed.Write(disk, File, Kind, NewestVersion+1, body))
	_, err = Open(disk, nil, discard)
	require.ErrorIs(t, err, sealed.ErrNewer)
	require.NoError(t, sealed.Write(disk, File, Kind, auth.Version, bytes.Replace(body, []byte(`"app"`), []byte(`" ap"`), 1)))
	_, err = Open(disk, nil, discard)
	require.ErrorContains(t, err, "ACCESS: user \" ap\"")
	f, err := disk.OpenWrite(File)
	require.NoError(t, err)
	_, err = f.WriteAt([]byte("x"), 60)
	require.NoError(t, err)
	require.NoError(t, f.Close())
	_, err = Open(disk, nil, discard)
	require.ErrorContains(t, err, "checksum")
}

func TestAuditIsBoundedAndTellsWhatItDidNotWrite(t *testing.T) {
	var out bytes.Buffer
	now := int64(time.Hour)
	g, err := Open(vfs.NewMem(), func() int64 { return now }, slog.New(slog.NewTextHandler(&out, nil)))
	require.NoError(t, err)
	g.Tell()
	require.Empty(t, out.String())
	for i := range 1000 {
		g.Audit(Event{Kind: AuditDenied, User: "app\nlevel=ERROR", Peer: "p", What: "OPEN", On: `topic "t"`, Why: fmt.Sprint(i)})
		g.Audit(Event{Kind: AuditDestroyed, What: fmt.Sprint(i)})
	}
	lines := func() []string { return strings.Split(strings.TrimSpace(out.String()), "\n") }
	require.Len(t, lines(), auditRate+1000, "destructive acts are all written")
	require.Contains(t, lines()[0], `level=WARN msg=audit audit=denied user="app\nlevel=ERROR" peer=p what=OPEN on="topic \"t\"" why=0`)
	g.Tell()
	require.Len(t, lines(), auditRate+1000, "not yet")
	now += int64(time.Second)
	g.Tell()
	require.Contains(t, lines()[auditRate+1000], "audit=denied suppressed=995")
	g.Tell()
	require.Len(t, lines(), auditRate+1000+1)
	require.Zero(t, g.silent.Load())
	for range auditRate + 3 {
		g.Audit(Event{Kind: AuditDenied})
	}
	now += int64(time.Second)
	n := len(lines())
	g.Audit(Event{Kind: AuditDenied})
	g.Audit(Event{Kind: AuditDenied})
	require.Contains(t, lines()[n], "suppressed=")
	require.NotContains(t, lines()[n+1], "suppressed=", "they are told once")
	stats := protocol.Stats{Items: g.Stats()}
	require.Equal(t, uint64(1000+auditRate+3+2), stats.Get("audit_denied"), "all of them are counted")
	require.Equal(t, uint64(995+3+1), stats.Get("audit_suppressed"), "those that were not written, too")
}

func TestUsageIsOfAllConnectionsOfAUserAndSurvivesThem(t *testing.T) {
	g := open(t, vfs.NewMem())
	require.NoError(t, g.Change(put("app")))
	user := *g.Table().User("app")
	user.Quotas = access.Quotas{Messages: 10, Connections: 1}
	first, err := g.Enter(&user)
	require.NoError(t, err)
	_, err = g.Enter(&user)
	require.ErrorIs(t, err, protocol.Quota)
	wait, err := first.Publish(&user, 1, 1, 20)
	require.NoError(t, err)
	require.Zero(t, wait)
	g.Leave(first)
	second, err := g.Enter(&user)
	require.NoError(t, err)
	wait, err = second.Publish(&user, 2, 1, 1)
	require.ErrorIs(t, err, protocol.Throttled, "who comes back does not begin anew")
	require.Positive(t, wait)
	stats := protocol.Stats{Items: g.Stats()}
	require.Equal(t, uint64(1), stats.Get("quota_throttled"))
	var nobody *Usage
	_, err = nobody.Publish(&user, 2, 1, 1)
	require.NoError(t, err)
	g.Leave(second)
	for i := range 100 {
		u, err := g.Enter(&auth.User{Name: fmt.Sprint("gone", i)})
		require.NoError(t, err)
		g.Leave(u)
	}
	require.LessOrEqual(t, len(g.usage), 2, "what belongs to nobody is forgotten")
}

package integration

import (
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/platform"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

type change = func(*auth.Table) (*auth.Table, error)

// addUsers adds the users from first up to end, each with a password.
func addUsers(first, end int) change {
	key := strings.Repeat("k", 32)
	put := access.UserPut{What: access.UserNew | access.UserPassword, Iterations: 4096, Salt: key[:16], StoredKey: key, ServerKey: key}
	return func(t *auth.Table) (_ *auth.Table, err error) {
		for n := first; n < end && err == nil; n++ {
			t, _, err = t.PutUser(fmt.Sprint("user-", n), &put, 1)
		}
		return t, err
	}
}

// byteCount counts the bytes that are written to disks.
type byteCount struct{ atomic.Int64 }

func (c *byteCount) observe(op vfs.Op) error {
	if op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev {
		c.Add(op.Size)
	}
	return nil
}

func openGuard(t testing.TB, disk vfs.FS) *guard.Guard {
	g, err := guard.Open(disk, func() int64 { return 1 }, nil)
	require.NoError(t, err)
	return g
}

// startWithUsers starts a standalone broker or three nodes, and returns them with an administrator's client.
func startWithUsers(t *testing.T, o clustertest.Options, users int) (c *clustertest.Cluster, admin *client.Client) {
	secured := clustertest.WithAuth(t)
	o.Server = secured.Server
	o.Prepare = func(disk vfs.FS) {
		secured.Prepare(disk)
		require.NoError(t, openGuard(t, disk).Change(addUsers(0, users)))
	}
	if o.Standalone {
		c = clustertest.New(t, o)
		o.Prepare(c.NewNode().Disk)
		c.Nodes[0].Start()
	} else {
		c = clustertest.Start(t, o)
	}
	return c, c.Client(client.User("root", "secret"))
}

// changeEverything makes four changes: of a user, a token, a rule, and a user again.
func changeEverything(t *testing.T, admin *client.Client, name string) {
	_, err := admin.PutUser(t.Context(), name, access.UserChange{New: true})
	require.NoError(t, err)
	_, _, err = admin.NewToken(t.Context(), name, time.Time{})
	require.NoError(t, err)
	require.NoError(t, admin.PutRule(t.Context(), access.Rule{Deny: true, Subject: access.SubjectUser, Name: name, Pattern: "t", Rights: access.RightsOf(protocol.RightRead)}))
	require.NoError(t, admin.DeleteUser(t.Context(), name))
}

func TestBytesOfAChangeDoNotDependOnTheNumberOfUsers(t *testing.T) {
	for _, standalone := range []bool{true, false} {
		var perChange []int64
		for _, users := range []int{100, 1000} {
			testenv.Run(t, func(t *testing.T) {
				var written byteCount
				count := func(_ *clustertest.Node, op vfs.Op) error { return written.observe(op) }
				c, admin := startWithUsers(t, clustertest.Options{Standalone: standalone, Fault: count}, users)
				changeEverything(t, admin, "first") // the file gets its new format
				written.Store(0)
				for n := range 5 {
					changeEverything(t, admin, fmt.Sprint("new-", n))
				}
				perChange = append(perChange, written.Load()/20)
				for _, n := range c.Nodes {
					table := openGuard(t, n.Disk).Table()
					require.Equal(t, users+1, table.Len())
					require.Len(t, table.Rules(), 6)
				}
			})
		}
		t.Logf("standalone %v: %v bytes for each change, on all disks", standalone, perChange)
		require.Less(t, perChange[1], perChange[0]*3/2)
	}
}

func TestFileIsRewrittenOnlyWhenItsEditsHaveOutgrownIt(t *testing.T) {
	var written byteCount
	disk := vfs.NewMem()
	g := openGuard(t, vfs.Fault(disk, written.observe))
	const users = 400
	for n := range users {
		require.NoError(t, g.Change(addUsers(n, n+1)))
		body, _, err := sealed.Read(disk, guard.File, guard.Kind, guard.NewestVersion)
		require.NoError(t, err)
		table, edits := auth.SplitEdits(body)
		require.LessOrEqual(t, len(edits), len(table))
	}
	require.Less(t, written.Load()/users, int64(1500))
}

// changer makes changes on disks that count what is written.
type changer func(b *testing.B, written *byteCount) func(change)

func standaloneChanger(b *testing.B, written *byteCount) func(change) {
	g := openGuard(b, vfs.Fault(tempDisk(b), written.observe))
	return func(c change) { require.NoError(b, g.Change(c)) }
}

// clusterChanger does what three nodes do for a change, without Raft and the network. A command counts as written.
func clusterChanger(b *testing.B, written *byteCount) func(change) {
	var guards [3]*guard.Guard
	var states [3]*meta.State
	for i := range guards {
		guards[i], states[i] = openGuard(b, vfs.Fault(tempDisk(b), written.observe)), meta.New(meta.Genesis{})
	}
	return func(c change) {
		current := states[0].Access()
		text, isEdit, err := guards[0].Plan(current.Table, c)
		require.NoError(b, err)
		proposal := meta.Command{SetAccess: &meta.SetAccess{Version: current.Version, Table: text}}
		if isEdit {
			proposal = meta.Command{EditAccess: proposal.SetAccess}
		}
		encoded := proposal.Encode()
		for i, state := range states {
			written.Add(int64(len(encoded)))
			command, err := meta.Decode(encoded)
			require.NoError(b, err)
			_, err = state.Apply(&command)
			require.NoError(b, err)
			require.NoError(b, guards[i].Install(state.Access().Table))
		}
	}
}

func tempDisk(b *testing.B) vfs.FS {
	disk, err := vfs.OS(b.TempDir())
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, disk.Close()) })
	return disk
}

// BenchmarkScaleNewUser adds one user at a time until there are two and a half times as many, which includes a rewrite.
func BenchmarkScaleNewUser(b *testing.B) {
	for _, layout := range []struct {
		name  string
		start changer
	}{{"standalone", standaloneChanger}, {"cluster", clusterChanger}} {
		for _, users := range []int{100, 1000} {
			b.Run(fmt.Sprint(layout.name, "/users=", users), func(b *testing.B) {
				var written byteCount
				apply, added := layout.start(b, &written), users*3/2
				apply(addUsers(0, users))
				written.Store(0)
				runtime.GC()
				before := cpuTime(b)
				for n := users; n < users+added; n++ {
					apply(addUsers(n, n+1))
				}
				b.ReportMetric(float64((cpuTime(b)-before).Microseconds())/float64(added), "cpu-µs/user")
				b.ReportMetric(float64(written.Load())/float64(added), "written-B/user")
			})
		}
	}
}

func cpuTime(b *testing.B) time.Duration {
	user, system, err := platform.CPUTime()
	require.NoError(b, err)
	return user + system
}

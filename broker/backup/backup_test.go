package backup

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/inspect"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// The timeout and polling interval of the tests.
const (
	patience = 2 * time.Minute
	look     = 5 * time.Millisecond
)

// outcome is the exit code and output of a command.
type outcome struct {
	code           cli.ExitCode
	stdout, stderr string
}

// run runs a command line of this package.
func run(ctx context.Context, stdin io.Reader, args ...string) outcome {
	var stdout, stderr bytes.Buffer
	code := cli.Run(ctx, []cli.Command{Backup, Restore, ListPoints, VerifyStore}, args, cli.World{Stdin: stdin, Stdout: &stdout, Stderr: &stderr, Now: time.Now})
	return outcome{code, stdout.String(), stderr.String()}
}

// must runs a command line that succeeds and returns its report.
func must(t *testing.T, args ...string) Report {
	t.Helper()
	got := run(t.Context(), strings.NewReader(""), append(args, "-o", "json")...)
	require.Equal(t, cli.ExitOK, got.code, "%v: %s", args, got.stderr)
	var r Report
	require.NoError(t, json.Unmarshal([]byte(got.stdout), &r), "%s", got.stdout)
	return r
}

// open connects to a broker.
func open(t *testing.T, addr string) *client.Client {
	t.Helper()
	cl, err := client.Open(t.Context(), addr)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cl.Close()) })
	return cl
}

// verified verifies a data directory and checks that it needs no recovery.
func verified(t *testing.T, dir string) {
	t.Helper()
	c := &cli.Call{World: cli.World{Stderr: io.Discard, Now: time.Now}, Quiet: true}
	facts, err := inspect.Verify(t.Context(), c, dir)
	require.NoError(t, err)
	require.True(t, facts.OK, "%+v", facts)
	require.Empty(t, facts.Notes)
}

// made creates a topic.
func made(t *testing.T, cl *client.Client, name string, settings ...protocol.Setting) {
	t.Helper()
	_, err := cl.CreateTopic(t.Context(), name, settings, false)
	require.NoError(t, err)
}

// sent produces messages, in sequence.
func sent(t *testing.T, cl *client.Client, topic string, values ...string) {
	t.Helper()
	p, err := cl.NewProducer()
	require.NoError(t, err)
	for _, v := range values {
		require.NoError(t, p.Async(client.Message{Topic: topic, Value: []byte(v)}, nil))
	}
	require.NoError(t, p.Close(t.Context()))
}

// values reads a topic to its end.
func values(t *testing.T, cl *client.Client, topic string) (list []string) {
	t.Helper()
	for r, err := range cl.Read(t.Context(), topic, client.Until(protocol.End)) {
		require.NoError(t, err)
		list = append(list, string(r.Value))
	}
	return list
}

// Guarantee: a backup holds one consistent point in time.
func TestRestoredBrokerContinuesFromTheCut(t *testing.T) {
	for _, running := range []bool{true, false} {
		t.Run(fmt.Sprintf("running %v", running), func(t *testing.T) { testGoesOn(t, running) })
	}
}

func testGoesOn(t *testing.T, running bool) {
	b := brokertest.Start(t)
	cl := open(t, b.Addr())
	sent(t, cl, "orders", "one", "two", "three", "four")
	q, err := cl.Queue("orders", "billing")
	require.NoError(t, err)
	taken := 0
	for d, err := range q.Deliveries(t.Context()) {
		require.NoError(t, err)
		require.NoError(t, d.Ack(t.Context()))
		if taken++; taken == 2 {
			break
		}
	}
	require.NoError(t, cl.CommitGroup(t.Context(), "audit", "orders", map[uint32]uint64{0: 3}))
	p, err := cl.NewProducer()
	require.NoError(t, err)
	later, err := p.Send(t.Context(), client.Message{Topic: "later", Value: []byte("rings"), Delay: time.Hour})
	require.NoError(t, err)
	require.NoError(t, p.Close(t.Context()))
	numbered(t, b, false)
	node := b.Broker.NodeID()
	if !running {
		b.Stop()
	}
	lock, err := os.ReadFile(filepath.Join(b.Dir(), "LOCK"))
	require.NoError(t, err)

	file, dir := filepath.Join(t.TempDir(), "all.tar"), filepath.Join(t.TempDir(), "a", "b")
	copied := must(t, "backup", b.Dir(), file)
	restored := must(t, "restore", file, dir)
	require.Equal(t, 3, copied.Topics)
	require.Equal(t, len(copied.Partitions), len(restored.Partitions))
	for i := range copied.Partitions {
		copied.Partitions[i].Epoch++
	}
	require.Equal(t, copied.Partitions, restored.Partitions)
	verified(t, dir)
	after, err := os.ReadFile(filepath.Join(b.Dir(), "LOCK"))
	require.NoError(t, err)
	require.Equal(t, lock, after, "the lock is the broker's")

	r := brokertest.Start(t, brokertest.Options{Dir: dir})
	require.NotEqual(t, node, r.Broker.NodeID(), "two data directories are never one")
	rc := open(t, r.Addr())
	require.Equal(t, []string{"one", "two", "three", "four"}, values(t, rc, "orders"))
	info, err := rc.DescribeSubscription(t.Context(), "orders", "billing")
	require.NoError(t, err)
	require.EqualValues(t, 4, info.Counts.Accepted)
	require.EqualValues(t, 2, info.Counts.Acked)
	committed, err := rc.Committed(t.Context(), "audit", "orders")
	require.NoError(t, err)
	require.EqualValues(t, 3, committed[0].Committed)
	numbered(t, r, true)
	fired, err := rc.FireScheduled(t.Context(), "later", 0, later.Ticket)
	require.NoError(t, err)
	require.True(t, fired, "it was waiting")
	require.Eventually(t, func() bool { return len(values(t, rc, "later")) == 1 }, patience, look)
	for _, err := range rc.Read(t.Context(), "orders", client.From(protocol.At(9))) {
		require.ErrorIs(t, err, protocol.LostSuffix, "who read further than the copy reaches is told")
	}
}

func TestABackupHasTheUsersUnlessTheyAreLeftOut(t *testing.T) {
	b := brokertest.Start(t)
	sent(t, open(t, b.Addr()), "a", "1")
	b.Stop()
	plain := filepath.Join(t.TempDir(), "plain.tar")
	require.Empty(t, must(t, "backup", b.Dir(), plain).Notes, "there are no users")
	require.Empty(t, must(t, "restore", plain, filepath.Join(t.TempDir(), "other")).Notes)

	g := usersIn(t, b.Dir())
	for _, name := range []string{"root", "shop", "billing"} { // the last ones are appended as edits
		put, err := (&access.UserChange{New: true}).Request(make([]byte, 16))
		require.NoError(t, err)
		require.NoError(t, g.Change(func(table *auth.Table) (*auth.Table, error) {
			next, _, err := table.PutUser(name, &put, 1)
			return next, err
		}))
	}
	want, err := g.Table().Encode()
	require.NoError(t, err)

	// The backup file goes to a file that a shell has made readable for everyone.
	file, to := filepath.Join(t.TempDir(), "b.tar"), filepath.Join(t.TempDir(), "restored")
	out, err := os.Create(file)
	require.NoError(t, err)
	require.NoError(t, out.Chmod(0o644))
	require.Zero(t, cli.Run(t.Context(), []cli.Command{Backup}, []string{"backup", b.Dir(), "-"}, cli.World{Stdout: out, Stderr: io.Discard, Now: time.Now}))
	info, err := out.Stat()
	require.NoError(t, errors.Join(err, out.Close()))
	require.EqualValues(t, 0o600, info.Mode().Perm())
	must(t, "restore", file, to)
	got, err := usersIn(t, to).Table().Encode()
	require.NoError(t, err)
	require.Equal(t, want, got)

	m, err := FromDirectory(quiet(), b.Dir(), Options{}).cut(t.Context(), nil)
	require.NoError(t, err)
	require.NotEmpty(t, m.access, "a continuous backup has them too")
	require.NoError(t, m.close())

	require.Contains(t, strings.Join(must(t, "backup", b.Dir(), file, "--topic", "a").Notes, "\n"), "has no users")
	to = filepath.Join(t.TempDir(), "one topic")
	must(t, "restore", file, to)
	require.NoFileExists(t, filepath.Join(to, guard.File), "those who get one topic get no password keys")

	// A file that cannot be copied stops the backup, unless it is left out.
	require.NoError(t, os.WriteFile(filepath.Join(b.Dir(), guard.File), []byte("what only this broker may know"), 0o600))
	require.Contains(t, run(t.Context(), nil, "backup", b.Dir(), file).stderr, "--no-users")
	must(t, "backup", b.Dir(), file, "--no-users")
	to = filepath.Join(t.TempDir(), "without")
	require.Contains(t, strings.Join(must(t, "restore", file, to).Notes, "\n"), "millrace user add NAME --role admin")
	require.NoFileExists(t, filepath.Join(to, guard.File))
}

func TestBackupSelectsTopicsAndReportsMissingOnes(t *testing.T) {
	b := brokertest.Start(t)
	cl := open(t, b.Addr())
	sent(t, cl, "a", "1")
	sent(t, cl, "b", "2", "3")
	dir := t.TempDir()
	file := filepath.Join(dir, "b.tar")
	require.Equal(t, 1, must(t, "backup", b.Dir(), file, "--topic", "b").Topics)
	for _, c := range []struct {
		code cli.ExitCode
		say  string
		args []string
	}{
		{cli.ExitNotFound, `no topic "c"`, []string{"backup", b.Dir(), file, "--topic", "c"}},
		{cli.ExitNotFound, "no such file", []string{"backup", filepath.Join(dir, "none"), file}},
		{cli.ExitNotFound, "not a data directory", []string{"backup", dir, file}},
		{cli.ExitUsage, "not a directory", []string{"backup", file, file}},
		{cli.ExitNotFound, "no such file", []string{"backup", b.Dir(), filepath.Join(dir, "none", "x.tar")}},
		{cli.ExitNotFound, `no topic "a"`, []string{"restore", file, filepath.Join(dir, "r"), "--topic", "a"}},
		{cli.ExitNotFound, "no such file", []string{"restore", filepath.Join(dir, "none"), filepath.Join(dir, "r")}},
		{cli.ExitUsage, "--as renames one topic", []string{"restore", file, filepath.Join(dir, "r"), "--as", "x"}},
		{cli.ExitUsage, "--as", []string{"restore", file, filepath.Join(dir, "r"), "--as", "../x", "--topic", "b"}},
		{cli.ExitRuntime, "not empty", []string{"restore", file, dir}},
		{cli.ExitUsage, "not a directory", []string{"restore", file, file}},
		{cli.ExitRuntime, "a broker is using it", []string{"restore", file, b.Dir(), "--topic", "b", "--as", "c"}},
	} {
		got := run(t.Context(), strings.NewReader(""), c.args...)
		require.Equal(t, c.code, got.code, "%v: %s", c.args, got.stderr)
		require.Contains(t, got.stderr, c.say, "%v", c.args)
	}
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Len(t, left, 1, "nothing is left of what failed: %v", left)
}

func TestATopicIsRestoredIntoADataDirectoryUnderAnotherName(t *testing.T) {
	b := brokertest.Start(t)
	cl := open(t, b.Addr())
	sent(t, cl, "a", "1", "2")
	sent(t, cl, "b", "3")
	file := filepath.Join(t.TempDir(), "all.tar")
	must(t, "backup", b.Dir(), file)
	b.Stop()
	require.Contains(t, run(t.Context(), nil, "restore", file, b.Dir(), "--topic", "a").stderr, `topic "a" already exists`)
	require.Equal(t, 1, must(t, "restore", file, b.Dir(), "--topic", "a", "--as", "a.old").Topics)
	require.Equal(t, "a", storedTopic(t, b.Dir(), "a.old").Origins, "the rules for a still cover the messages")
	verified(t, b.Dir())
	r := brokertest.Start(t, brokertest.Options{Dir: b.Dir()})
	rc := open(t, r.Addr())
	require.Equal(t, []string{"1", "2"}, values(t, rc, "a"))
	require.Equal(t, []string{"1", "2"}, values(t, rc, "a.old"))
	sent(t, rc, "a.old", "4")
	require.Equal(t, []string{"1", "2", "4"}, values(t, rc, "a.old"))
	was, err := rc.DescribeTopic(t.Context(), "a")
	require.NoError(t, err)
	is, err := rc.DescribeTopic(t.Context(), "a.old")
	require.NoError(t, err)
	require.NotEqual(t, was.ID, is.ID)
}

// The state of messages that retention removed exists only in checkpoints, which identify their log.
func TestATopicThatIsRestoredUnderAnotherNameKeepsItsCheckpoints(t *testing.T) {
	b := brokertest.Start(t)
	cl := open(t, b.Addr())
	sent(t, cl, "a", "1", "2", "3")
	q, err := cl.Queue("a", "billing")
	require.NoError(t, err)
	taken := 0
	for d, err := range q.Deliveries(t.Context()) {
		require.NoError(t, err)
		require.NoError(t, d.Ack(t.Context()))
		if taken++; taken == 3 {
			break
		}
	}
	require.NoError(t, cl.CommitGroup(t.Context(), "audit", "a", map[uint32]uint64{0: 2}))
	_, err = cl.TrimTopic(t.Context(), "a", 0, protocol.End, false)
	require.NoError(t, err)
	require.Empty(t, values(t, cl, "a"))
	sent(t, cl, "a", "4")
	b.Stop()
	file := filepath.Join(t.TempDir(), "all.tar")
	must(t, "backup", b.Dir(), file)
	must(t, "restore", file, b.Dir(), "--topic", "a", "--as", "a.old")
	verified(t, b.Dir())
	dirs, err := filepath.Glob(filepath.Join(b.Dir(), "topics", "*"))
	require.NoError(t, err)
	require.Len(t, dirs, 2)
	for _, dir := range dirs {
		verified(t, dir)
		verified(t, filepath.Join(dir, "0"))
	}
	rc := open(t, brokertest.Start(t, brokertest.Options{Dir: b.Dir()}).Addr())
	for _, topic := range []string{"a", "a.old"} {
		info, err := rc.DescribeSubscription(t.Context(), topic, "billing")
		require.NoError(t, err)
		require.EqualValues(t, 3, info.Counts.Acked, topic)
		require.EqualValues(t, 1, info.Counts.Ready, topic)
		committed, err := rc.Committed(t.Context(), "audit", topic)
		require.NoError(t, err)
		require.EqualValues(t, 2, committed[0].Committed, topic)
	}
}

func TestBackupAndRestoreThroughPipes(t *testing.T) {
	b := brokertest.Start(t)
	sent(t, open(t, b.Addr()), "a", "1", "2")
	copied := run(t.Context(), nil, "backup", b.Dir(), "-", "-o", "json")
	require.Equal(t, cli.ExitOK, copied.code, copied.stderr)
	require.Contains(t, copied.stderr, `"records":2`)
	dir := filepath.Join(t.TempDir(), "r")
	restored := run(t.Context(), strings.NewReader(copied.stdout), "restore", "-", dir)
	require.Equal(t, cli.ExitOK, restored.code, restored.stderr)
	require.Contains(t, restored.stdout, "a: 1 partition, 2 records")
	verified(t, dir)
}

// storedTopic reads a topic's file in a data directory.
func storedTopic(t *testing.T, dir, name string) catalog.Topic {
	disk, err := vfs.OS(dir)
	require.NoError(t, err)
	defer func() { require.NoError(t, disk.Close()) }()
	entries, err := disk.ReadDir(catalog.Root)
	require.NoError(t, err)
	for _, e := range entries {
		if found, id, ok := catalog.Split(e.Name); ok && found == name {
			topic, err := catalog.Read(disk, catalog.Dir(name, id), name, id)
			require.NoError(t, err)
			return topic
		}
	}
	require.FailNow(t, "there is no topic "+name)
	return catalog.Topic{}
}

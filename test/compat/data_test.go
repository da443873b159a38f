package compat

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/brokertest"
	brokerserver "github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/backup"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/inspect"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// fixture is an archive of testdata/make-data.sh.
type fixture struct {
	name     string
	format   int  // of its NODE files
	third    int  // the format of data3/NODE, if that member was left on an older release
	killed   bool // otherwise stopped
	features bool // featureclient ran twice
	since030 bool // so did since030 of the script

	formats formats          // of its release
	keyHash protocol.KeyHash // of its new topics
}

var (
	killed010  = fixture{name: "0.1.0/killed", format: 1, killed: true}
	killed020  = fixture{name: "0.2.0/killed", format: 4, killed: true, features: true}
	journal020 = fixture{name: "0.2.0/journal", format: 3, killed: true}
	cluster020 = fixture{name: "0.2.0/cluster", format: 4, killed: true, features: true}

	standaloneFixtures = slices.Concat(fixturesSince030("clean", "killed"), heldBrokers,
		[]fixture{{name: "0.1.0/clean", format: 1}, killed010, {name: "0.2.0/clean", format: 4, features: true}, killed020, journal020})
	clusterFixtures = slices.Concat(fixturesSince030("cluster"), heldClusters, []fixture{{name: "0.2.0/member", format: 2}, cluster020})
	backupFixtures  = slices.Concat(fixturesSince030("killed", "cluster"), heldBrokers, heldClusters, []fixture{killed020, cluster020})
)

// fixturesSince030 returns the archives with these names of 0.3.0 and every later release.
func fixturesSince030(names ...string) (list []fixture) {
	for _, r := range releasesSince("0.3.0") {
		for _, name := range names {
			f := fixture{name: r.Version + "/" + name, format: memberFormat(r, 4), killed: name != "clean", features: true, since030: true}
			f.formats, f.keyHash = formatsOf(r), keyHashOf(r)
			if name != "cluster" {
				f.format = standaloneFormat(r, 4)
			}
			list = append(list, f)
		}
	}
	return list
}

// formats are those that a release writes once its upgrade is complete.
type formats struct {
	node    int // of NODE in a standalone broker's directory
	cluster int // of CLUSTER
	backup  int
}

// restoredFormat is that of NODE in a directory restored from a backup of release 0.10.0 or an earlier one.
const restoredFormat = 9

// formatsOf returns zeros for a release before 0.6.0, which wrote the oldest formats that the features in use allowed.
func formatsOf(r Release) formats {
	switch {
	case r.Since("0.10.0"):
		return formats{node: 9, cluster: 7, backup: 8}
	case r.Since("0.9.0"):
		return formats090
	case r.Since("0.8.0"):
		return formats080
	case r.Since("0.7.0"):
		return formats{node: 6, cluster: 4, backup: 5}
	case r.Since("0.6.0"):
		return formats{node: 5, cluster: 3, backup: 4}
	}
	return formats{}
}

// standaloneFormat returns the format of NODE that a release gives to a standalone broker.
func standaloneFormat(r Release, ofFeatures int) int { return cmp.Or(formatsOf(r).node, ofFeatures) }

// memberFormat returns the format of NODE that a release gives to a new member of a cluster. Since 0.10.0, that is the
// format of the release before, whatever features are in use.
func memberFormat(r Release, ofFeatures int) int {
	if r.Since("0.10.0") {
		return formats090.node
	}
	return ofFeatures
}

// keyHashOf returns the key_hash that a release gives to new topics.
func keyHashOf(r Release) protocol.KeyHash {
	if r.Since("0.10.0") {
		return protocol.KeyHashMurmur2
	}
	return protocol.KeyHashXXH64
}

// eachArchive runs a test on an unpacked archive of each release since a version, just after it was written.
func eachArchive(t *testing.T, since, name string, test func(t *testing.T, dir string)) {
	eachArchiveWithRelease(t, since, name, func(t *testing.T, _ Release, dir string) { test(t, dir) })
}

// eachArchiveWithRelease is eachArchive for a test that depends on the release.
func eachArchiveWithRelease(t *testing.T, since, name string, test func(t *testing.T, r Release, dir string)) {
	for _, r := range releasesSince(since) {
		t.Run(r.Version, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				dir := unpack(t, r.Version+"/"+name)
				afterStop(t, dir)
				test(t, r, dir)
			})
		})
	}
}

// unpack extracts an archive in testdata and returns its directory.
func unpack(t *testing.T, kind string) string {
	t.Helper()
	dir := t.TempDir()
	require.NoError(t, Unpack(filepath.Join("testdata", kind+".tar.gz"), dir))
	return dir
}

func firstLine(t *testing.T, dir, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(dir, name))
	require.NoError(t, err)
	return strings.TrimSpace(string(text))
}

// afterStop sets the virtual time to one second after the release that wrote an unpacked fixture stopped.
func afterStop(t *testing.T, dir string) {
	t.Helper()
	stopped, err := time.Parse(time.RFC3339Nano, firstLine(t, dir, "stopped"))
	require.NoError(t, err)
	testenv.Sleep(time.Until(stopped) + time.Second)
}

// requireSound checks that a data directory has the format of NODE that it is meant to cover, and passes verify.
func requireSound(t *testing.T, data string, format int) {
	t.Helper()
	require.Regexp(t, fmt.Sprintf("^millrace node %d ", format), firstLine(t, data, "NODE"))
	report, err := inspect.Verify(t.Context(), &cli.Call{World: cli.World{Stderr: io.Discard, Now: time.Now}, Quiet: true}, data)
	require.NoError(t, err)
	require.Empty(t, report.Damage)
}

func requireBackupFormat(t *testing.T, archive string, format int) {
	t.Helper()
	head, err := os.ReadFile(archive)
	require.NoError(t, err)
	require.Regexp(t, fmt.Sprintf(`"format": ?%d\b`, format), string(head[:2048]))
}

// restore restores an archive or a store into a new data directory, and returns that.
func restore(t *testing.T, source string, flags ...string) string {
	t.Helper()
	data := filepath.Join(t.TempDir(), "data")
	restoreInto(t, source, data, flags...)
	return data
}

func restoreInto(t *testing.T, source, data string, flags ...string) {
	t.Helper()
	var out strings.Builder
	args := append([]string{"restore", source, data}, flags...)
	require.Zero(t, cli.Run(t.Context(), []cli.Command{backup.Restore}, args, cli.World{Stdout: &out, Stderr: &out, Now: time.Now}), out.String())
}

// values returns the values of all messages in a topic.
func values(t *testing.T, c *client.Client, topic string) (got []string) {
	t.Helper()
	for r, err := range c.Read(t.Context(), topic, client.From(protocol.Start), client.Until(protocol.End)) {
		require.NoError(t, err)
		got = append(got, string(r.Value))
	}
	return got
}

// openFixture starts today's broker on the data directory of an unpacked fixture.
func openFixture(t *testing.T, dir string) *brokertest.Broker {
	t.Helper()
	var err error
	var disk vfs.FS
	return testenv.Start(t, brokertest.Options{Dir: filepath.Join(dir, "data"), Broker: func(o *broker.Options) { disk = o.FS },
		Server: func(o *brokerserver.Options) {
			o.Auth = true
			o.Guard, err = guard.Open(disk, func() int64 { return time.Now().UnixNano() }, slog.New(slog.DiscardHandler))
			require.NoError(t, err)
		}})
}

var admin = client.User("admin", "admin-fixture-password")

// contents describes everything that the broker holds, without changing it. An error is described too.
func contents(t *testing.T, c *client.Client) Listing {
	l := Listing{}
	for topic, err := range c.Topics(t.Context()) {
		require.NoError(t, err)
		info, err := c.DescribeTopic(t.Context(), topic.Name)
		require.NoError(t, err)
		cleanup, _ := info.Settings.Get(protocol.SettingCleanup)
		l.add("%s: %d partitions, compacted %t, %d archived", topic.Name, len(info.Partitions), cleanup == uint64(protocol.CleanupCompact), info.Archived)
		for n, p := range info.Partitions {
			l.add("%s/%d: %s, ends at %d", topic.Name, n, p.State, p.End)
			partitionContents(t.Context(), l, c, topic.Name, uint32(n))
		}
		for s, err := range c.Subscriptions(t.Context(), topic.Name) {
			require.NoError(t, err)
			// It has no worker. Copies for another queue count as acked only if a release's checkpoint covers them.
			if s.Spec.Name == "auditors" {
				s.Counts.Acked = 0
			}
			if !strings.HasSuffix(topic.Name, ".dlq") {
				l.add("queue %s: %+v", s.Spec.Name, s.Counts)
			}
		}
		for s, err := range c.Crons(t.Context(), topic.Name) {
			require.NoError(t, err)
			l.add("schedule %s/%s: %s in %s, value %s, paused %t", topic.Name, s.Name, s.Expression, s.Zone, s.Value, s.Paused)
		}
	}
	for g, err := range c.Groups(t.Context()) {
		require.NoError(t, err)
		info, err := c.DescribeGroup(t.Context(), g.Name)
		require.NoError(t, err)
		for _, p := range info.Partitions {
			l.add("group %s: %s/%d at %d, lag %d", g.Name, p.Topic, p.Partition, p.Committed, p.Lag)
		}
	}
	for u, err := range c.Users(t.Context()) {
		require.NoError(t, err)
		l.add("user %s", u.Name)
	}
	return l
}

func partitionContents(ctx context.Context, l Listing, c *client.Client, topic string, n uint32) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	for r, err := range c.Read(ctx, topic, client.OfPartition(n), client.From(protocol.Start), client.Until(protocol.End), client.IncludeDeleted(), client.IncludeQueueOnly()) {
		if err != nil {
			l.add("%s/%d: %v", topic, n, err)
			break
		}
		source, _ := r.Headers.Get("source")
		trace, _ := r.Headers.Get("trace")
		l.add("%s/%d@%d %s=%s [%s%s]", topic, n, r.Offset, r.Key, shorten(string(r.Value)), source, trace)
	}
	for item, err := range c.Scheduled(ctx, topic, n, client.ScheduleFilter{}) {
		if err != nil {
			l.add("%s/%d: %v", topic, n, err)
			break
		}
		l.add("%s/%d: delayed for %s", topic, n, time.Until(time.Unix(0, int64(item.Due))).Round(time.Hour))
	}
}

// shorten counts the zeros that pad a value.
func shorten(value string) string {
	if head, zeros, _ := strings.Cut(value, "-"); len(zeros) > 100 && strings.Trim(zeros, "0") == "" {
		return fmt.Sprintf("%s-(%d zeros)", head, len(zeros))
	}
	return value
}

// written is what make-data.sh stores.
func (f fixture) written() Listing {
	l := Parse(`audit: 1 partitions, compacted false, 5 archived
audit/0: ok, ends at 6
group billing: orders/0 at 10, lag 10
group billing: orders/1 at 15, lag 5
group billing: orders/2 at 10, lag 10
jobs: 2 partitions, compacted false, 0 archived
jobs/0: ok, ends at 4
jobs/0: delayed for 3h0m0s
jobs/0@0 =done-0 []
jobs/0@1 =done-1 []
jobs/0@2 =leased []
jobs/0@3 =flush []
jobs/1: ok, ends at 3
jobs/1: delayed for 2h0m0s
jobs/1@0 bad=poison [7]
jobs/1@1 =ready []
jobs/1@2 =urgent []
jobs.dlq: 2 partitions, compacted false, 0 archived
jobs.dlq/0: ok, ends at 0
jobs.dlq/1: ok, ends at 1
jobs.dlq/1@0 bad=poison [7]
orders: 3 partitions, compacted false, 0 archived
prices: 1 partitions, compacted true, 0 archived
prices/0: ok, ends at 12
queue workers: {Accepted:7 Ready:3 Leased:1 Retrying:0 Acked:2 Dead:1 Expired:0}
user admin
user app`)
	for p := range 3 {
		l.add("orders/%d: ok, ends at 20", p)
		for n := range 20 {
			l.add("orders/%d@%d k%d=order of partition %d [fixture]", p, n, n, p)
		}
	}
	for n := range 6 {
		l.add("audit/0@%d =%d-(40000 zeros) []", n, n)
		l.add("prices/0@%d %c=%d-(20000 zeros) []", 6+n, 'a'+n%3, 3+n/3) // compaction took the first two rounds
	}
	if !strings.HasPrefix(f.name, "0.1.0/") {
		addSpread(l, f.keyHash)
		// Since 0.2.0, topics compact includes the active segment, so it also took the third round.
		maps.DeleteFunc(l, func(fact string, _ bool) bool {
			return strings.HasPrefix(fact, "prices/") && strings.Contains(fact, "=3-")
		})
	}
	if f.features {
		addFeatures(l)
	}
	if f.since030 {
		maps.Copy(l, writtenSince030)
	}
	return l
}

// addSpread adds the messages that make-data.sh sends through the journal.
func addSpread(l Listing, hash protocol.KeyHash) {
	var ends [4]int
	for round := 1; round <= 30; round++ {
		for k := range 8 {
			key := fmt.Sprint("k", k)
			p := hash.Partition([]byte(key), 4)
			l.add("spread/%d@%d %s=round %d []", p, ends[p], key, round)
			ends[p]++
		}
	}
	l.add("spread: 4 partitions, compacted false, 0 archived")
	for p, end := range ends {
		l.add("spread/%d: ok, ends at %d", p, end)
	}
}

// requireWritten checks that a broker holds what the fixture's script stored, and nothing else.
func (f fixture) requireWritten(t *testing.T, c *client.Client) {
	t.Helper()
	want, got := f.written(), contents(t, c)
	if missing, extra := Missing(want, got), Missing(got, want); len(missing)+len(extra) > 0 {
		t.Fatalf("missing:\n%s\nunexpected:\n%s", strings.Join(missing, "\n"), strings.Join(extra, "\n"))
	}
}

// work acks the next n messages of the queue workers and returns each with its attempt.
func work(t *testing.T, c *client.Client, n int) []string {
	t.Helper()
	return workOn(t, c, "jobs", "workers", n)
}

// workOn is work for any queue. It returns fewer messages if no more come within 10 s.
func workOn(t *testing.T, c *client.Client, topic, queue string, n int) (got []string) {
	t.Helper()
	q, err := c.Queue(topic, queue, client.NoCreate())
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	for d, err := range q.Deliveries(ctx) {
		if ctx.Err() != nil {
			break
		}
		require.NoError(t, err)
		require.NoError(t, d.Ack(ctx))
		if got = append(got, fmt.Sprintf("%s#%d", d.Value, d.Attempt)); len(got) == n {
			break
		}
	}
	return got
}

// opener returns a client that is closed when the test ends.
type opener func(...client.Option) *client.Client

// requireAccess checks the password, the token and the rules of the user app.
func requireAccess(t *testing.T, dir string, open opener) {
	for _, login := range []client.Option{client.User("app", "app-fixture-password"), client.Token(firstLine(t, dir, "app.token"))} {
		app := open(login)
		for topic, want := range map[string]error{"orders": nil, "prices": protocol.Denied} {
			var err error
			for _, err = range app.Read(t.Context(), topic, client.MaxRecords(1)) {
			}
			require.ErrorIs(t, err, want, topic)
		}
	}
}

// requireUsable continues where the fixture's broker stopped, without letting much time pass.
func (f fixture) requireUsable(t *testing.T, c *client.Client) {
	p, err := c.NewProducer()
	require.NoError(t, err)
	ack, err := p.Send(t.Context(), client.Message{Topic: "orders", Partition: client.Partition(1), Value: []byte("new")})
	require.NoError(t, err)
	require.EqualValues(t, 20, ack.Offset)
	require.NoError(t, p.Close(t.Context()))

	ready := work(t, c, 3)
	require.ElementsMatch(t, []string{"urgent#1", "ready#1", "flush#1"}, ready)
	require.Less(t, slices.Index(ready, "urgent#1"), slices.Index(ready, "ready#1"), "the priority is kept")
	if f.features {
		requireFeaturesUsable(t, c)
	}
	if f.since030 {
		requireSchemaEnforced(t, c)
	}
}

// requireTimers lets the lease end, the delays fall due and the schedule fire, and redrives the dead letter.
func (f fixture) requireTimers(t *testing.T, b *brokertest.Broker, c *client.Client) {
	for _, next := range []string{"leased#2", "later#1", "much-later#1"} {
		b.Advance(time.Hour)
		require.Equal(t, []string{next}, work(t, c, 1))
	}
	moved, err := c.Redrive(t.Context(), "jobs.dlq", client.RedriveOptions{})
	require.NoError(t, err)
	require.Equal(t, []string{"poison#1"}, work(t, c, 1), "%+v", moved)
	if f.features {
		requireScheduleFires(t, b, c)
	}
}

// Guarantee: every release's data opens whole, and the last release's programs work.
func TestDataOfTheReleaseOpensWhole(t *testing.T) {
	for _, f := range standaloneFixtures {
		t.Run(f.name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				dir := unpack(t, f.name)
				afterStop(t, dir)
				requireSound(t, filepath.Join(dir, "data"), f.format)
				b := openFixture(t, dir)
				require.Equal(t, !f.killed, b.Broker.WasClean())
				c := b.Client(admin)
				f.requireWritten(t, c)
				require.Empty(t, b.Broker.Health().Findings)
				b.Restart(true) // on what today's broker has written
				f.requireWritten(t, c)
				requireAccess(t, dir, b.Client)
				f.requireUsable(t, c)
				f.requireTimers(t, b, c)
			})
		})
	}
}

// Guarantee: every release's data opens whole, and the last release's programs work.
func TestBackupsOfTheReleaseRestore(t *testing.T) {
	for _, f := range backupFixtures {
		format := 2
		if f.formats != (formats{}) {
			format = f.formats.backup
		} else if slices.Contains(clusterFixtures, f) {
			format = 3
		}
		t.Run(f.name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				dir := unpack(t, f.name)
				afterStop(t, dir)
				archive, data := filepath.Join(dir, "backup.tar"), filepath.Join(dir, "data")
				requireBackupFormat(t, archive, format)
				users, err := os.ReadFile(filepath.Join(data, "ACCESS"))
				require.NoError(t, err)
				require.NoError(t, os.RemoveAll(data))

				restoreInto(t, archive, data)
				requireSound(t, data, restoredFormat)
				if !slices.Contains(clusterFixtures, f) { // only the backup of a cluster includes the users
					require.NoError(t, os.WriteFile(filepath.Join(data, "ACCESS"), users, 0o600))
				}
				b := openFixture(t, dir)
				c := b.Client(admin)
				f.requireWritten(t, c)
				requireAccess(t, dir, b.Client)
				f.requireUsable(t, c)
				f.requireTimers(t, b, c)
			})
		})
	}
}

// The last write before the kill is in no checkpoint and no manifest, so only the contents show that it is gone.
func TestDataGateFailsWhenTheLastMessageIsLost(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		dir := unpack(t, killed010.name)
		afterStop(t, dir)
		names, err := filepath.Glob(filepath.Join(dir, "data", "topics", "jobs.????????????????", "0", "*.wal"))
		require.NoError(t, err)
		log, err := os.ReadFile(names[0])
		require.NoError(t, err)
		require.NoError(t, os.Truncate(names[0], int64(strings.LastIndex(string(log), "flush"))))
		require.Contains(t, Missing(killed010.written(), contents(t, openFixture(t, dir).Client(admin))), "jobs/0@3 =flush []")
	})
}

func TestJournalFixtureHasMessagesThatItsSegmentsLack(t *testing.T) {
	segments, err := filepath.Glob(filepath.Join(unpack(t, journal020.name), "data", "topics", "spread.*", "*", "*.wal"))
	require.NoError(t, err)
	require.True(t, slices.ContainsFunc(segments, func(name string) bool {
		log, err := os.ReadFile(name)
		require.NoError(t, err)
		return !strings.Contains(string(log), "round 30")
	}))
}

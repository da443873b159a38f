package backup

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// offsetTable is a database with the values of one partition of the topic usage, and their offset.
type offsetTable struct {
	mu     sync.Mutex
	next   uint64
	values []string
}

// work runs a member of the group totals until stop is called. It gives up the value bad if rejects is set.
func (l *offsetTable) work(t *testing.T, cl *client.Client, rejects bool) (stop func()) {
	load := func(context.Context, string, uint32, string) (uint64, error) {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.next, nil
	}
	g, err := cl.JoinGroup("totals", []string{"usage"}, client.ResumeFrom(load))
	require.NoError(t, err)
	handle := func(ctx context.Context, records []*client.Record) error {
		l.mu.Lock()
		defer l.mu.Unlock()
		call := client.GroupCallOf(ctx)
		if call.From[0] != l.next {
			return errors.New("the stored offset has changed")
		}
		if rejects && slices.ContainsFunc(records, func(r *client.Record) bool { return string(r.Value) == "bad" }) {
			return client.Dead(errors.New("bad"))
		}
		l.next = call.To[0]
		for _, r := range records {
			l.values = append(l.values, string(r.Value))
		}
		return nil
	}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, g.Work(ctx, handle)) })
	return func() {
		cancel()
		running.Wait()
	}
}

func (l *offsetTable) store(next uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.next = next
}

// requireNew checks the values that arrive within some retries.
func (l *offsetTable) requireNew(t *testing.T, want ...string) {
	t.Helper()
	testenv.Sleep(12 * time.Second)
	l.mu.Lock()
	defer l.mu.Unlock()
	require.Equal(t, want, l.values)
	l.values = nil
}

func diagnosisOfTotals(t *testing.T, cl *client.Client) string {
	var a activity.GroupActivity
	require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpGroupActivity, "totals", nil, &a))
	return a.Diagnosis
}

func archiveFile(s *site) string {
	file := filepath.Join(s.TempDir(), "backup.tar")
	require.NoError(s, os.WriteFile(file, s.backUp(), 0o600))
	return file
}

func standaloneFrom(t *testing.T, file string) *clustertest.Cluster {
	dir := filepath.Join(t.TempDir(), "restored")
	must(t, "restore", file, dir)
	c := clustertest.New(t, clustertest.Options{Standalone: true})
	c.NewNodeWith(dir).Start()
	return c
}

func TestStoredOffsetAmongReusedOffsetsHoldsUpItsPartition(t *testing.T) {
	onEachSite(t, func(s *site) {
		t, l := s.T, new(offsetTable)
		made(t, s.cl, "usage", partitions(1))
		sent(t, s.cl, "usage", "a", "bad")
		stop := l.work(t, s.cl, true)
		l.requireNew(t, "a")
		stop()
		sent(t, s.cl, "usage", "c") // so the backup ends after the group's commit
		file := archiveFile(s)
		sent(t, s.cl, "usage", "lost", "lost")
		stop = l.work(t, s.cl, true)
		l.requireNew(t, "c", "lost", "lost")
		stop()

		restore := standaloneFrom
		if s.cluster != nil {
			restore = clusterFrom
		}
		c := restore(t, file)
		cl := c.Client()
		crash := func() {
			n := c.Nodes[0]
			if s.cluster != nil {
				n = c.Leader("usage", 0)
			}
			n.Kill()
			testenv.Sleep(3 * time.Second)
			n.Start()
		}
		sent(t, cl, "usage", "d", "e", "f")
		crash()
		stop = l.work(t, cl, false)
		l.requireNew(t)
		require.Contains(t, diagnosisOfTotals(t, cl), "store 3 under the key totals/usage/0/")
		l.store(1) // also before a dead letter
		l.requireNew(t, "c", "d", "e", "f")
		stop()

		// A stored offset that is ahead of the commit is no sign of a loss.
		_, err := cl.SeekGroup(t.Context(), "totals", "usage", []protocol.OffsetsItem{{Position: protocol.Start}}, false)
		require.NoError(t, err)
		crash()
		defer l.work(t, cl, false)()
		sent(t, cl, "usage", "g")
		l.requireNew(t, "g")
		crash()
		sent(t, cl, "usage", "h")
		l.requireNew(t, "h")
	})
}

func TestRunningMemberNoticesARestore(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		testenv.Start(t).Stop() // its cleanup looks for leaked goroutines after those of the later brokers
		s, l := standaloneSite(t, nil), new(offsetTable)
		made(t, s.cl, "usage", partitions(1))
		var restored atomic.Pointer[clustertest.Cluster]
		dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
			if c := restored.Load(); c != nil {
				return c.Dial(ctx, network, c.Nodes[0].Addr)
			}
			return s.dial(ctx, network, addr)
		}
		member, err := client.Open(t.Context(), s.addr, client.Dialer(dial))
		require.NoError(t, err)
		defer member.Close()
		defer l.work(t, member, false)()
		sent(t, s.cl, "usage", "a")
		l.requireNew(t, "a")
		file := archiveFile(s)
		sent(t, s.cl, "usage", "lost")
		l.requireNew(t, "lost")

		c := standaloneFrom(t, file)
		cl := c.Client()
		sent(t, cl, "usage", "b", "c")
		restored.Store(c)
		s.restart()
		l.requireNew(t)
		require.Contains(t, diagnosisOfTotals(t, cl), "store 1 under the key")

		// An operator can insist on the stored offset.
		_, err = cl.SeekGroup(t.Context(), "totals", "usage", []protocol.OffsetsItem{{Position: protocol.At(2)}}, false)
		require.NoError(t, err)
		l.requireNew(t, "c")
	})
}

// The first restore loses nothing, but the second loses the record that says so.
func TestAdviceAfterSeveralLogEpochsCoversTheRestoredEnd(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		testenv.Start(t).Stop() // its cleanup looks for leaked goroutines after those of the later brokers
		s, l := standaloneSite(t, nil), new(offsetTable)
		made(t, s.cl, "usage", partitions(1))
		sent(t, s.cl, "usage", "a")
		stop := l.work(t, s.cl, false)
		l.requireNew(t, "a")
		stop()

		moved := standaloneFrom(t, archiveFile(s))
		s.cl = moved.Client()
		s.backUp = func() []byte {
			archive, _, err := backUp(t, moved.Nodes[0].Disk, time.Now, false)
			require.NoError(t, err)
			return archive
		}
		sent(t, s.cl, "usage", "b", "c")
		file := archiveFile(s)
		sent(t, s.cl, "usage", "lost")
		stop = l.work(t, s.cl, false)
		l.requireNew(t, "b", "c", "lost")
		stop()

		cl := standaloneFrom(t, file).Client()
		sent(t, cl, "usage", "d", "e")
		defer l.work(t, cl, false)()
		l.requireNew(t)
		require.Regexp(t, "from 1 to 3; .* then seek the group", diagnosisOfTotals(t, cl))
		l.store(3)
		_, err := cl.SeekGroup(t.Context(), "totals", "usage", []protocol.OffsetsItem{{Position: protocol.At(3)}}, false)
		require.NoError(t, err)
		l.requireNew(t, "d", "e")
	})
}

func TestOnlyOpenLettersOfRestoredRecordsOutlastATopicRestore(t *testing.T) {
	onEachSite(t, func(s *site) {
		t, l := s.T, new(offsetTable)
		made(t, s.cl, "usage", partitions(1))
		sent(t, s.cl, "usage", "a", "bad", "b", "bad")
		archive := s.backUp()
		sent(t, s.cl, "usage", "bad")
		stop := l.work(t, s.cl, true)
		l.requireNew(t, "a", "b")
		stop()
		g, err := s.cl.JoinGroup("totals", []string{"usage"})
		require.NoError(t, err)
		first := func(letter *client.Record) bool { return letter.Offset == 0 }
		stats, err := g.Redrive(t.Context(), client.RedriveOptions{Filter: first})
		require.NoError(t, err)
		require.EqualValues(t, 1, stats.Redriven) // its copy is lost with the topic

		require.NoError(t, s.cl.DeleteTopic(t.Context(), "usage"))
		s.restored(archive, "usage")
		sent(t, s.cl, "usage", "new") // at the offset of the third letter
		l.store(0)
		defer l.work(t, s.cl, false)()
		l.requireNew(t)
		require.Regexp(t, "the topic was restored.*groups seek totals usage/0 --to start", diagnosisOfTotals(t, s.cl))
		_, err = s.cl.SeekGroup(t.Context(), "totals", "usage", []protocol.OffsetsItem{{Position: protocol.Start}}, false)
		require.NoError(t, err)
		l.requireNew(t, "a", "bad", "b", "new")
	})
}

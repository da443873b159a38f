package backup

import (
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// hookedAsker calls before ahead of the first read of a log, when the cut has been made.
type hookedAsker struct {
	*client.Client
	before chan func() // capacity 1
}

func (a hookedAsker) Ask(ctx context.Context, op protocol.Opcode, key string, ask interface{ AppendTo([]byte) []byte }, answer interface{ Decode([]byte) error }) error {
	if m, ok := ask.(*adminwire.BackupRead); ok && m.File > 0 {
		select {
		case f := <-a.before:
			f()
		default:
		}
	}
	return raw.Of(a.Client).Ask(ctx, op, key, ask, answer)
}

// backUpCluster writes a backup to file, and calls afterCut between the cut and the copy.
func backUpCluster(t *testing.T, cl *client.Client, file string, o Options, afterCut func()) (*Report, error) {
	a := hookedAsker{cl, make(chan func(), 1)}
	a.before <- afterCut
	return clusterToFile(t.Context(), a, file, o)
}

// clusterFrom restores a backup file, verifies it, and makes it a cluster of three.
func clusterFrom(t *testing.T, file string) *clustertest.Cluster {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "restored")
	must(t, "restore", file, dir)
	verified(t, dir)
	c := clustertest.New(t)
	first := c.NewNode()
	require.NoError(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return first.Disk.MkdirAll(name)
		}
		content, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		return sealed.WriteFile(first.Disk, name, content)
	}))
	_, _, err := cluster.Init(first.Disk, func() int64 { return time.Now().UnixNano() }, 3)
	require.NoError(t, err)
	first.Start()
	c.NewNode().Start()
	c.NewNode().Start()
	c.Settle()
	return c
}

func partitions(n uint64) protocol.Setting {
	return protocol.Setting{ID: protocol.SettingPartitions, Value: n}
}

func TestClusterIsRestoredFromABackupOfFiveNodes(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		ctx, old := t.Context(), clustertest.Start(t, clustertest.Options{Nodes: 5, Prepare: func(disk vfs.FS) {
			g, err := guard.Open(disk, func() int64 { return 1 }, nil)
			require.NoError(t, err)
			put, err := (&access.UserChange{New: true}).Request(make([]byte, 16))
			require.NoError(t, err)
			require.NoError(t, g.Change(func(table *auth.Table) (*auth.Table, error) {
				next, _, err := table.PutUser("ada", &put, 1)
				return next, err
			}))
		}})
		cl := old.Client()
		made(t, cl, "wide", partitions(5))
		made(t, cl, "jobs", partitions(1))
		made(t, cl, "empty", partitions(1))
		made(t, cl, "big", partitions(1), protocol.Setting{ID: protocol.SettingSegmentBytes, Value: 1 << 20})
		p, err := cl.NewProducer()
		require.NoError(t, err)
		send := func(m client.Message) client.Ack {
			ack, err := p.Send(ctx, m)
			require.NoError(t, err)
			return ack
		}
		for i := range uint32(5) {
			send(client.Message{Topic: "wide", Partition: client.Partition(i), Value: []byte(fmt.Sprint(i))})
		}
		for i := range 4 {
			send(client.Message{Topic: "big", Value: bytes.Repeat([]byte{'a' + byte(i)}, 400<<10)})
		}
		big := values(t, cl, "big")
		sent(t, cl, "jobs", "acked", "dead", "moved", "ready")
		ticket := send(client.Message{Topic: "jobs", Value: []byte("later"), Delay: time.Hour}).Ticket
		q, err := cl.Queue("jobs", "w")
		require.NoError(t, err)
		for d, err := range q.Deliveries(ctx) {
			require.NoError(t, err)
			if v := string(d.Value); v == "acked" {
				require.NoError(t, d.Ack(ctx))
			} else if v == "dead" {
				require.NoError(t, d.Dead(ctx, "no"))
			} else {
				require.NoError(t, d.AckAndSendAtomic(ctx, p, client.Message{Topic: "wide", Value: []byte("result")}))
				break
			}
		}
		require.NoError(t, cl.CommitGroup(ctx, "g", "wide", map[uint32]uint64{3: 1}))
		_, err = cl.PutCron(ctx, client.Cron{Topic: "jobs", Name: "nightly", Expression: "0 3 * * *"})
		require.NoError(t, err)

		file := filepath.Join(t.TempDir(), "cluster.tar")
		_, err = backUpCluster(t, cl, file, Options{}, func() {
			sent(t, cl, "jobs", "after the cut")
			for _, n := range old.Nodes {
				_ = n.Member.Transfer(ctx, "big", &adminwire.Transfer{To: n.Member.Self().String()}) // refused where it has no replica
			}
			require.NoError(t, cl.DeleteTopic(ctx, "big"))
			testenv.Sleep(65 * time.Second) // the renewals keep the files
		})
		require.NoError(t, err)
		require.NoError(t, cl.Close())
		for _, n := range old.Nodes {
			n.Kill()
		}

		c := clusterFrom(t, file)
		c.Nodes[0].Kill() // the others have copies
		cl = c.Client()
		require.ElementsMatch(t, []string{"0", "1", "2", "3", "4", "result"}, values(t, cl, "wide"))
		require.Equal(t, []string{"acked", "dead", "moved", "ready"}, values(t, cl, "jobs"))
		require.True(t, slices.Equal(big, values(t, cl, "big")))
		c.Await("the dead letter, which may have been pending at the cut", func() bool {
			info, err := cl.DescribeSubscription(ctx, "jobs", "w")
			return err == nil && info.Counts.Acked == 2 && info.Counts.Dead == 1
		})
		require.Equal(t, []string{"dead"}, values(t, cl, "jobs"+protocol.DeadLetterSuffix))
		positions, err := cl.Committed(ctx, "g", "wide", 3)
		require.NoError(t, err)
		require.EqualValues(t, 1, positions[0].Committed)
		_, err = cl.DescribeCron(ctx, "jobs", "nightly", 0)
		require.NoError(t, err)
		cancelled, err := cl.CancelScheduled(ctx, "jobs", 0, ticket)
		require.NoError(t, err)
		require.True(t, cancelled)
		users, err := sealed.ReadFile(c.Nodes[1].Disk, guard.File)
		require.NoError(t, err)
		require.Contains(t, string(users), "ada")
		for _, err := range cl.Read(ctx, "jobs", client.From(protocol.At(5))) {
			require.ErrorIs(t, err, protocol.LostSuffix)
			break
		}
		sent(t, cl, "jobs", "new")
	})
}

// Each message is sent after the one before it was acknowledged, to a partition on another node.
func TestClusterBackupHoldsTheCauseOfEveryMessage(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		cl := c.Client()
		made(t, cl, "chain", partitions(3))
		c.Settle()
		p, err := cl.NewProducer()
		require.NoError(t, err)
		const rounds, each = 4, 30
		for round := range rounds {
			done := make(chan error, 1)
			go func() {
				var err error
				for i := round * each; i < (round+1)*each && err == nil; i++ {
					_, err = p.Send(t.Context(), client.Message{Topic: "chain", Partition: client.Partition(uint32(i % 3)), Value: []byte(strconv.Itoa(i))})
				}
				done <- err
			}()
			r, err := backUpCluster(t, cl, filepath.Join(t.TempDir(), "chain.tar"), Options{}, func() {})
			require.NoError(t, err)
			require.NoError(t, <-done)
			total := r.Partitions[0].End + r.Partitions[1].End + r.Partitions[2].End
			require.GreaterOrEqual(t, total, uint64(round*each))
			for i, part := range r.Partitions {
				require.Equal(t, (total+2-uint64(i))/3, part.End, "partition %d of the first %d messages", i, total)
			}
		}
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestClusterBackupThatFailsLeavesNothing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		cl := c.Client()
		made(t, cl, "single", partitions(1), protocol.Setting{ID: protocol.SettingReplicas, Value: 1})
		made(t, cl, "triple", partitions(1))
		sent(t, cl, "single", "a")
		sent(t, cl, "triple", "b")
		holder, dir := c.Leader("single", 0), t.TempDir()
		file := filepath.Join(dir, "cluster.tar")
		cl = c.Others(holder)[0].Client()

		_, err := backUpCluster(t, cl, file, Options{Topics: []string{"typo"}}, func() {})
		require.ErrorIs(t, err, protocol.UnknownTopic)
		_, err = backUpCluster(t, cl, file, Options{}, func() { holder.Kill(); holder.Start() })
		require.ErrorContains(t, err, "no longer holds the files")
		c.Settle()
		holder.Kill()
		_, err = backUpCluster(t, cl, file, Options{}, func() {})
		require.ErrorContains(t, err, "single/0 has no leader")
		left, err := os.ReadDir(dir)
		require.NoError(t, err)
		require.Empty(t, left)

		r, err := backUpCluster(t, cl, file, Options{Topics: []string{"triple"}}, func() {})
		require.NoError(t, err)
		require.Len(t, r.Partitions, 1)

		// Backups whose client died are limited, and expire.
		begin := func() error {
			return raw.Of(cl).Ask(t.Context(), protocol.OpClusterBackup, "", &adminwire.BackupRequest{Topics: []string{"triple"}}, nil)
		}
		for range 3 {
			require.NoError(t, begin())
		}
		_, err = backUpCluster(t, cl, filepath.Join(dir, "last.tar"), Options{Topics: []string{"triple"}}, func() {})
		require.NoError(t, err)
		require.NoError(t, begin(), "the end of a backup has freed the last place")
		require.ErrorIs(t, begin(), protocol.Quota)
		testenv.Sleep(61 * time.Second)
		require.NoError(t, begin())
	})
}

func TestArchiveOfAClusterIsRestored(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "restored")
	r := must(t, "restore", "testdata/format3.tar", dir, "--allow-expiry")
	verified(t, dir)
	require.EqualValues(t, 3, r.Partitions[0].Records)
	require.FileExists(t, filepath.Join(dir, "ACCESS"))
	require.Contains(t, strings.Join(r.Notes, "\n"), "passwords and tokens are those of the backup")

	require.NoError(t, os.Remove(filepath.Join(dir, "ACCESS")))
	r = must(t, "restore", "testdata/format3.tar", dir, "--allow-expiry", "--topic", "orders", "--as", "copy")
	require.Contains(t, strings.Join(r.Notes, "\n"), "not restored into an existing data directory")
	require.NoFileExists(t, filepath.Join(dir, "ACCESS"))
}

// Readers look for reused offsets only if the epoch differs from the one that they saw.
func TestRestoredEpochIsAboveThoseOfFailovers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		cl := c.Client()
		made(t, cl, "t", partitions(1), protocol.Setting{ID: protocol.SettingReplicaAck, Value: uint64(protocol.ReplicaAckLeader)})
		sent(t, cl, "t", "a")
		file := filepath.Join(t.TempDir(), "cluster.tar")
		_, err := backUpCluster(t, cl, file, Options{}, func() {})
		require.NoError(t, err)
		c.Leader("t", 0).Kill()
		seen, err := c.Leader("t", 0).Client().DescribeTopic(t.Context(), "t")
		require.NoError(t, err)
		require.NotZero(t, seen.Partitions[0].Epoch)

		r := must(t, "restore", file, filepath.Join(t.TempDir(), "restored"))
		require.Greater(t, r.Partitions[0].Epoch, seen.Partitions[0].Epoch)
	})
}

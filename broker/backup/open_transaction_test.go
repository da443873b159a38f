package backup

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

const transactionTimeout = 10 * time.Minute

// begun returns an open transaction with one message in orders, which is its transactional ID.
func begun(t *testing.T, cl *client.Client, id string) *client.Transaction {
	t.Helper()
	p, err := cl.NewTransactionalProducer(t.Context(), id, client.TransactionTimeout(transactionTimeout))
	require.NoError(t, err)
	tx, err := p.Begin(t.Context())
	require.NoError(t, err)
	_, err = tx.Send(t.Context(), client.Message{Topic: "orders", Value: []byte(id)})
	require.NoError(t, err)
	return tx
}

// withOutcomes creates the topic orders with a committed, an aborted and an open transaction, and a plain message.
func withOutcomes(t *testing.T, cl *client.Client) {
	made(t, cl, "orders", partitions(1))
	require.NoError(t, begun(t, cl, "committed").Commit(t.Context()))
	require.NoError(t, begun(t, cl, "aborted").Abort(t.Context()))
	begun(t, cl, "open")
	sent(t, cl, "orders", "plain")
	testenv.Sleep(time.Second)
}

// restoredOffline restores a backup file into an empty directory, and calls check with a client of the result.
func restoredOffline(t *testing.T, archive []byte, o RestoreOptions, check func(*client.Client)) {
	t.Helper()
	disk := vfs.NewMem()
	o.now = time.Now
	_, err := restoreInto(t.Context(), bytes.NewReader(archive), disk, "memory", o)
	require.NoError(t, err)
	b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = disk }})
	cl := b.Client()
	testenv.Sleep(time.Second)
	check(cl)
	require.NoError(t, cl.Close())
	b.Stop()
}

// requireAborted requires that the coordinators have aborted the open transaction of withOutcomes.
func requireAborted(t *testing.T, cl *client.Client) {
	t.Helper()
	info, err := cl.DescribeTransaction(t.Context(), "open")
	require.NoError(t, err)
	require.Equal(t, "aborted", info.State)
	testenv.Sleep(time.Second)
	require.Equal(t, []string{"committed", "plain"}, values(t, cl, "orders"))
}

func TestRestoredTopicHasNoOpenTransaction(t *testing.T) {
	onEachSite(t, func(s *site) {
		withOutcomes(s.T, s.cl)
		want, archive, store := []string{"committed", "plain"}, s.backUp(), s.TempDir()
		s.point(s.follower(store))

		report := s.restored(archive, "orders", "--as", "copy")
		require.Contains(s, report, "orders/0: aborted 1 open transaction")
		require.Contains(s, report, "1 partition, 2 records")
		require.Equal(s, want, values(s.T, s.cl, "copy"))
		got := s.command(s.Context(), "topics", "restore", "orders", store, "--as", "stored")
		require.Equal(s, cli.ExitOK, got.code, got.stderr)
		require.Equal(s, want, values(s.T, s.cl, "stored"))
		require.Equal(s, want[:1], values(s.T, s.cl, "orders"), "the original's transaction stays open")

		restoredOffline(s.T, archive, RestoreOptions{Topics: []string{"orders"}}, func(cl *client.Client) {
			require.Equal(s, want, values(s.T, cl, "orders"))
			_, err := cl.DescribeTransaction(s.Context(), "open")
			require.ErrorIs(s, err, protocol.UnknownTransaction)
		})
		brokerAt(s.T, store, "", func(cl *client.Client) { requireAborted(s.T, cl) })
	})
}

func TestRestoreTakesADecisionFromTheCoordinator(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var blocked atomic.Bool
		s := standaloneSite(t, func(op vfs.Op) error {
			if blocked.Load() && strings.HasPrefix(op.Name, "topics/orders.") && (op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev) {
				return syscall.ENOSPC
			}
			return nil
		})
		withOutcomes(t, s.cl)
		tx := begun(t, s.cl, "decided")
		blocked.Store(true)
		require.NoError(t, tx.Commit(t.Context()))
		file, store := filepath.Join(t.TempDir(), "orders.tar"), t.TempDir()
		_, err := ToFile(t.Context(), quiet(), Source{cut: directorySource(s.disks()[0], []string{"orders"}, time.Now)}, file, Options{})
		require.NoError(t, err)
		s.point(s.follower(store))
		blocked.Store(false)
		archive, err := os.ReadFile(file)
		require.NoError(t, err)

		want := []string{"committed", "plain", "decided"}
		s.restored(archive, "orders", "--as", "copy")
		require.Equal(t, want, values(t, s.cl, "copy"))
		got := s.command(t.Context(), "topics", "restore", "orders", store, "--as", "stored")
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.Equal(t, want, values(t, s.cl, "stored"))
		restoredOffline(t, archive, RestoreOptions{Topics: []string{"orders"}, As: "renamed"}, func(cl *client.Client) {
			require.Equal(t, want, values(t, cl, "renamed"))
		})
		restoredOffline(t, archive, RestoreOptions{}, func(cl *client.Client) {
			require.Equal(t, want, values(t, cl, "orders"))
		})
	})
}

func TestFoundedClusterKeepsTheCoordinatorsOfABackup(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := clusterSite(t, clustertest.Options{})
		withOutcomes(t, s.cl)
		file := filepath.Join(t.TempDir(), "orders.tar")
		_, err := backUpCluster(t, s.cl, file, Options{Topics: []string{"orders"}}, func() {})
		require.NoError(t, err)
		for _, n := range s.cluster.Nodes {
			n.Stop()
		}
		requireAborted(t, clusterFrom(t, file).Client())
	})
}

func TestProducerCannotCommitWhatTheBackupHasInPart(t *testing.T) {
	for _, beginsAfterTheCut := range []bool{false, true} {
		testenv.Run(t, func(t *testing.T) {
			var restored vfs.FS
			var disk vfs.FS
			b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
				if restored != nil {
					o.FS = restored
				}
				disk = o.FS
			}})
			cl := b.Client()
			made(t, cl, "orders", partitions(3))
			p, err := cl.NewTransactionalProducer(t.Context(), "billing", client.TransactionTimeout(transactionTimeout))
			require.NoError(t, err)
			tx, err := p.Begin(t.Context())
			require.NoError(t, err)
			send := func(partition uint32) error {
				_, err := tx.Send(t.Context(), client.Message{Topic: "orders", Partition: client.Partition(partition), Value: []byte("part")})
				return err
			}
			if !beginsAfterTheCut {
				require.NoError(t, send(0))
			}
			testenv.Sleep(time.Second)
			archive, _, err := backUp(t, disk, time.Now, false)
			require.NoError(t, err)
			require.NoError(t, send(1)) // the restore loses it

			restored = vfs.NewMem()
			report, err := restoreInto(t.Context(), bytes.NewReader(archive), restored, "memory", RestoreOptions{now: time.Now})
			require.NoError(t, err)
			b.Restart(false)
			if err = send(2); err == nil {
				err = tx.Commit(t.Context())
			}
			testenv.Sleep(time.Second)
			require.Empty(t, values(t, cl, "orders"))
			require.ErrorIs(t, err, client.ErrProducerFenced)
			require.Contains(t, strings.Join(report.Notes, "\n"), "transactional producers are fenced")

			require.NoError(t, begun(t, cl, "billing").Commit(t.Context()))
			testenv.Sleep(time.Second)
			require.Equal(t, []string{"billing"}, values(t, cl, "orders"))
		})
	}
}

func TestProducerCannotCommitAcrossTheRestoreOfATopic(t *testing.T) {
	onEachSite(t, func(s *site) {
		made(s.T, s.cl, "orders", partitions(1))
		made(s.T, s.cl, "invoices", partitions(1))
		require.NotContains(s, s.restored(s.backUp(), "orders", "--as", "copy"), "transaction")
		require.NoError(s, begun(s.T, s.cl, "earlier").Commit(s.Context()))
		testenv.Sleep(time.Second)
		archive := s.backUp()
		tx := begun(s.T, s.cl, "billing")
		_, err := tx.Send(s.Context(), client.Message{Topic: "invoices", Value: []byte("part")})
		require.NoError(s, err)

		require.NoError(s, s.cl.ForceDeleteTopic(s.Context(), "orders"))
		require.Contains(s, s.restored(archive, "orders"), "keeps only those parts")
		require.ErrorIs(s, tx.Commit(s.Context()), client.ErrTransactionAborted)
		sent(s.T, s.cl, "invoices", "plain")
		testenv.Sleep(time.Second)
		require.Equal(s, []string{"plain"}, values(s.T, s.cl, "invoices"))
		require.Equal(s, []string{"earlier"}, values(s.T, s.cl, "orders"))

		report, err := restoreInto(s.Context(), bytes.NewReader(archive), vfs.NewMem(), "memory", RestoreOptions{Topics: []string{"orders"}, now: time.Now})
		require.NoError(s, err)
		require.Contains(s, strings.Join(report.Notes, "\n"), "keeps only those parts")
	})
}

// withoutCoordinators returns a backup file of the topic orders, to whose three partitions the test has sent markers
// and messages in the place of coordinators and producers.
func withoutCoordinators(t *testing.T, fill func(mark func(n int, marker protocol.Frame), write func(n int, p txn.Producer, value string))) []byte {
	disk := vfs.NewMem()
	b, err := broker.Open(broker.Options{FS: disk, Now: func() int64 { return time.Now().UnixNano() }})
	require.NoError(t, err)
	topic, err := b.Create("orders", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}})
	require.NoError(t, err)
	var serial uint64
	sequences := map[int]uint32{}
	mark := func(n int, marker protocol.Frame) {
		serial++
		d := txn.Delivery{Source: txn.Source{Topic: 1}, Parcels: []txn.Parcel{{Serial: serial, Frames: marker}}}
		require.NoError(t, topic.Partitions()[n].Transactions().Receive(t.Context(), &d))
	}
	fill(mark, func(n int, p txn.Producer, value string) {
		batch := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: p.ID, ProducerEpoch: p.Epoch, FirstSequence: sequences[n]}}
		sequences[n]++
		require.NoError(t, batch.Add(nil, []byte(value), nil))
		run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
		require.NoError(t, err)
		run.Transactional = true
		require.NoError(t, topic.Partitions()[n].AppendOnce([]storage.Entry{{Run: run}}, true, nil)[0].Err)
	})
	require.NoError(t, b.Close())
	testenv.Sleep(time.Second)
	archive, _, err := backUp(t, disk, time.Now, false)
	require.NoError(t, err)
	return archive
}

func TestRestoreTakesACommitFromAnotherPartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := txn.Producer{ID: txnstate.NewProducerID(1)}
		archive := withoutCoordinators(t, func(mark func(int, protocol.Frame), write func(int, txn.Producer, string)) {
			for n := range 2 {
				mark(n, (&txn.Begin{Producer: p, Deadline: 1, Owner: "billing"}).Frame())
				write(n, p, "committed")
			}
			mark(0, (&txn.End{Producer: p, Commit: true}).Frame())
			mark(2, (&txn.Begin{Producer: p, Deadline: 2, Owner: "billing"}).Frame())
			write(2, p, "the next of the same epoch")
		})
		s := standaloneSite(t, nil)
		notes := s.restored(archive, "orders")
		require.Equal(t, []string{"committed", "committed"}, values(t, s.cl, "orders"))
		require.Contains(t, notes, "orders/2: aborted 1 open transaction")
	})
}

func TestRestoreLeavesATransactionInDoubtToTheOperator(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := txn.Producer{ID: txnstate.NewProducerID(1), Epoch: 1 << 15}
		require.True(t, txnstate.InDoubt(p.Epoch))
		archive := withoutCoordinators(t, func(mark func(int, protocol.Frame), write func(int, txn.Producer, string)) {
			mark(0, (&txn.Begin{Producer: p, Owner: "billing"}).Frame())
			write(0, p, "in doubt")
		})
		s := standaloneSite(t, nil)
		require.Contains(t, s.restored(archive, "orders"), "orders/0 has 1 transaction in doubt")
		require.Empty(t, values(t, s.cl, "orders"))
		commit := txn.Force{Partition: txn.Partition{Topic: "orders"}, Producer: txn.Producer(p), Commit: true}
		require.NoError(t, raw.Of(s.cl).Ask(t.Context(), protocol.OpTxnForce, "billing", &commit, nil))
		require.Equal(t, []string{"in doubt"}, values(t, s.cl, "orders"))
	})
}

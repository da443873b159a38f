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
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/internal/testenv/clustertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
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

// restoredOffline restores an archive into an empty directory, and calls check with a client of the result.
func restoredOffline(t *testing.T, archive []byte, o restoreOptions, check func(*client.Client)) {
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

// requireResumed requires that the open transaction of withOutcomes is still known, and ends at its deadline.
func requireResumed(t *testing.T, cl *client.Client) {
	t.Helper()
	info, err := cl.DescribeTransaction(t.Context(), "open")
	require.NoError(t, err)
	require.Equal(t, "open", info.State)
	require.Equal(t, []string{"committed"}, values(t, cl, "orders"))
	testenv.Sleep(transactionTimeout)
	require.Equal(t, []string{"committed", "plain"}, values(t, cl, "orders"))
}

func TestRestoredTopicHasNoOpenTransaction(t *testing.T) {
	onEachSite(t, func(s *site) {
		withOutcomes(s.T, s.cl)
		want, archive, store := []string{"committed", "plain"}, s.backUp(), s.TempDir()
		s.point(s.follower(store))

		require.Contains(s, s.restored(archive, "orders", "--as", "copy"), "orders/0: aborted 1 open transaction")
		require.Equal(s, want, values(s.T, s.cl, "copy"))
		got := s.command(s.Context(), "topics", "restore", "orders", store, "--as", "stored")
		require.Equal(s, cli.ExitOK, got.code, got.stderr)
		require.Equal(s, want, values(s.T, s.cl, "stored"))
		require.Equal(s, want[:1], values(s.T, s.cl, "orders"), "the original's transaction stays open")

		restoredOffline(s.T, archive, restoreOptions{topics: []string{"orders"}}, func(cl *client.Client) {
			require.Equal(s, want, values(s.T, cl, "orders"))
			_, err := cl.DescribeTransaction(s.Context(), "open")
			require.ErrorIs(s, err, protocol.UnknownTransaction)
		})
		brokerAt(s.T, store, "", func(cl *client.Client) { requireResumed(s.T, cl) })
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
		m, err := directorySource(s.disks()[0], []string{"orders"}, time.Now)(t.Context(), nil)
		require.NoError(t, err)
		file, store := filepath.Join(t.TempDir(), "orders.tar"), t.TempDir()
		_, err = writeArchive(t.Context(), &cli.Call{World: cli.World{Now: time.Now}, Quiet: true}, file, m, &backupOptions{})
		require.NoError(t, err)
		require.NoError(t, m.close())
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
		restoredOffline(t, archive, restoreOptions{topics: []string{"orders"}, as: "renamed"}, func(cl *client.Client) {
			require.Equal(t, want, values(t, cl, "renamed"))
		})
		restoredOffline(t, archive, restoreOptions{}, func(cl *client.Client) {
			testenv.Sleep(transactionTimeout)
			require.Equal(t, want, values(t, cl, "orders"))
		})
	})
}

func TestFoundedClusterKeepsTheCoordinatorsOfABackup(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := clusterSite(t, clustertest.Options{})
		withOutcomes(t, s.cl)
		file := filepath.Join(t.TempDir(), "orders.tar")
		_, err := backUpCluster(t, s.cl, file, backupOptions{topics: []string{"orders"}}, func() {})
		require.NoError(t, err)
		for _, n := range s.cluster.Nodes {
			n.Stop()
		}
		cl := clusterFrom(t, file).Client()
		info, err := cl.DescribeTransaction(t.Context(), "open")
		require.NoError(t, err)
		require.Equal(t, "open", info.State)
		require.NoError(t, cl.AbortTransaction(t.Context(), "open"))
		testenv.Sleep(time.Second)
		require.Equal(t, []string{"committed", "plain"}, values(t, cl, "orders"))
	})
}

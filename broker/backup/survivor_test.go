package backup

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestLastSurvivorIsBackedUp(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := clusterSite(t, clustertest.Options{})
		made(t, s.cl, "single", partitions(1), protocol.Setting{ID: protocol.SettingReplicas, Value: 1})
		made(t, s.cl, "jobs", partitions(1))
		sent(t, s.cl, "jobs", "done", "ready")
		s.settle("jobs", false)
		made(t, s.cl, "orders", partitions(1))
		begun(t, s.cl, "billing")
		running, err := s.cl.DescribeTransaction(t.Context(), "billing")
		require.NoError(t, err)
		s.cluster.Settle()
		survivor := s.cluster.Others(s.cluster.Leader("single", 0))[0]
		file := filepath.Join(t.TempDir(), "survivor.tar")
		_, err = survivorToFile(t.Context(), survivor.Disk, file)
		require.ErrorContains(t, err, "needs a stopped node")
		require.NoError(t, s.cl.Close())
		for _, n := range s.cluster.Nodes {
			n.Kill()
		}

		report, err := survivorToFile(t.Context(), survivor.Disk, file)
		require.NoError(t, err)
		const gap = "single: the partitions [0] are empty"
		require.Contains(t, strings.Join(report.Notes, "\n"), gap)
		restored := run(t.Context(), nil, "restore", file, t.TempDir()).stdout
		require.Contains(t, restored, gap)
		for _, output := range []string{strings.Join(report.Notes, "\n"), restored} {
			require.Contains(t, output, "a committed transaction may have only a part")
		}
		require.NotContains(t, restored, "jobs: the partitions")
		got := standaloneSite(t, nil).command(t.Context(), "topics", "restore", "single", file)
		require.Contains(t, got.stdout, gap, got.stderr)
		require.GreaterOrEqual(t, report.Partitions[0].Epoch, uint32(meta.EpochMargin))
		s.cl = clusterFrom(t, file).Client()
		require.Equal(t, "ready", s.settle("jobs", false))
		sent(t, s.cl, "single", "new")
		commit := txn.EndRequest{Producer: txn.Producer{ID: running.ProducerID, Epoch: running.Epoch}, Commit: true}
		require.ErrorIs(t, raw.Of(s.cl).Ask(t.Context(), protocol.OpTxnEnd, "billing", &commit, nil), protocol.UnknownTransaction)
		require.Empty(t, values(t, s.cl, "orders"))
	})
}

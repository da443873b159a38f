package integration

import (
	"flag"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

var writeCoordinatorsFixture = flag.Bool("write-fixture", false, "replace "+coordinatorsFixture+"; never do that once its format is released")

// coordinatorsFixture is a data directory of metadata level 5, at the start of virtual time. Checkpoints have the IDs "done" and
// "saved", and only the log has "logged". The last two have open transactions.
const coordinatorsFixture = "../../broker/partition/txn/txnidstate/testdata/coordinators.tar.gz"

func storeCoordinatorsFixture(t *testing.T) {
	c := startCoordinators(t, clustertest.Options{Standalone: true})
	cl, n := c.Client(), c.Nodes[0]
	create(t, cl, 1, "a", "b")
	done := transactionalProducer(t, cl, "done")
	commit(t, done, "a1")
	require.NoError(t, begin(t, done, "a2").Abort(t.Context()))
	begin(t, transactionalProducer(t, cl, "saved", client.TransactionTimeout(time.Hour)), "a3", "b3")
	n.Stop()
	n.Start()
	begin(t, transactionalProducer(t, cl, "logged"), "b4")
	n.Kill()
	clustertest.PackDisk(t, n.Disk, coordinatorsFixture)
}

func TestStoredCoordinatorsOpenWhole(t *testing.T) {
	if *writeCoordinatorsFixture {
		testenv.Run(t, storeCoordinatorsFixture)
	}
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.New(t, clustertest.Options{Standalone: true})
		n := c.NewNode()
		n.Disk = clustertest.UnpackDisk(t, coordinatorsFixture)
		n.Start()
		cl := c.Client()
		describe := func(id string) client.TransactionInfo {
			info, err := cl.DescribeTransaction(t.Context(), id)
			require.NoError(t, err)
			return info
		}
		require.Equal(t, "aborted", describe("done").State)
		require.EqualValues(t, 2, describe("done").Epoch)
		require.Equal(t, map[string][]uint32{"b": {0}}, describe("logged").Partitions)
		saved := describe("saved")
		require.Equal(t, map[string][]uint32{"a": {0}, "b": {0}}, saved.Partitions)
		require.Equal(t, []string{"a1"}, readIsolated(t, cl, "a", "b"))

		testenv.Sleep(time.Minute)
		require.Equal(t, "aborted", describe("logged").State)
		end := txn.EndRequest{Producer: txn.Producer{ID: saved.ProducerID}, Commit: true}
		require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpTxnEnd, "saved", &end, nil), "as Flink commits from another process")
		require.Equal(t, []string{"a1", "a3", "b3"}, readIsolated(t, cl, "a", "b"))
	})
}

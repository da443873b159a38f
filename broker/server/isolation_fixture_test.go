package server_test

import (
	"archive/zip"
	"bytes"
	"flag"
	"io/fs"
	"os"
	"path"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	files "github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

var writeTransactions = flag.Bool("write-transactions-fixture", false, "replace "+transactionsFixture+"; never do that once its format is released")

// transactionsFixture is a data directory of metadata level 5, at the start of virtual time. Both its checkpoint and the
// log after that have an aborted transaction, an open one and a pending offset.
const transactionsFixture = "testdata/open-transactions.zip"

var carol = txn.Producer{ID: 3, Epoch: 5}

func storeTransactions(s *txnSite) {
	s.publish("plain")
	s.aborted("aborted")
	s.begin(bob)
	s.write(bob, "bob")
	require.NoError(s, s.hold(bob, 1, 0, "of bob"))
	require.NoError(s, s.part().Checkpoints().Save(true))
	s.aborted("aborted")
	s.begin(carol)
	s.write(carol, "carol")
	require.NoError(s, s.hold(carol, 2, 0, "of carol"))
	s.cluster.Nodes[0].Kill()

	var packed bytes.Buffer
	archive := zip.NewWriter(&packed)
	zipDir(s.T, archive, s.cluster.Nodes[0].Disk, ".")
	require.NoError(s, archive.Close())
	require.NoError(s, os.MkdirAll(path.Dir(transactionsFixture), 0o755))
	require.NoError(s, os.WriteFile(transactionsFixture, packed.Bytes(), 0o644))
}

func zipDir(t *testing.T, archive *zip.Writer, disk vfs.FS, dir string) {
	entries, err := disk.ReadDir(dir)
	require.NoError(t, err)
	for _, e := range entries {
		name := path.Join(dir, e.Name)
		if e.Dir {
			zipDir(t, archive, disk, name)
			continue
		}
		content, err := files.ReadFile(disk, name)
		require.NoError(t, err)
		w, err := archive.Create(name)
		require.NoError(t, err)
		_, err = w.Write(content)
		require.NoError(t, err)
	}
}

func unzipDisk(t *testing.T, file string) *vfs.Mem {
	archive, err := zip.OpenReader(file)
	require.NoError(t, err)
	disk := vfs.NewMem()
	for _, f := range archive.File {
		content, err := fs.ReadFile(archive, f.Name)
		require.NoError(t, err)
		require.NoError(t, disk.MkdirAll(path.Dir(f.Name)))
		require.NoError(t, files.WriteFile(disk, f.Name, content))
	}
	require.NoError(t, archive.Close())
	return disk
}

func TestIsolationStoredTransactionsOpenWhole(t *testing.T) {
	if *writeTransactions {
		onTxnSite(t, 1, storeTransactions)
	}
	testenv.Run(t, func(t *testing.T) {
		s := startTxnSite(t, clustertest.Options{Nodes: 1})
		n := s.cluster.Nodes[0]
		n.Kill()
		n.Disk = unzipDisk(t, transactionsFixture)
		n.Start()
		s.reconnect()
		s.serial, s.sequences[bob] = 100, 1

		open := s.part().Tracker().List()
		require.Len(t, open, 2)
		require.Equal(t, []string{"owner-2", "owner-3"}, []string{open[0].Owner, open[1].Owner})
		require.Equal(t, []string{"0:plain"}, s.read())
		require.Equal(t, protocol.UnstableOffset.Name(), s.position())
		s.write(bob, "more")
		s.commit(bob)
		s.abort(carol)
		require.Equal(t, []string{"0:plain", "2:bob", "5:more"}, s.read())
		require.Equal(t, "1of bob", s.position())
	})
}

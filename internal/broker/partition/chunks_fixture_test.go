package partition_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

var writeFixture = flag.Bool("write-chunks-fixture", false, "replace "+chunksFixture+"; never do that once its format is released")

// chunksFixture is a data directory of metadata level 5, at the start of virtual time. Its checkpoints have format 3,
// with chunks of IDs, of delayed messages and of the body, and its log ends with records of closed producers.
const chunksFixture = "testdata/chunks.tar.gz"

const fixtureIDs, fixtureDelayed, fixtureGroups = 500, 300, 100

func fixtureGroup(n int) string { return fmt.Sprintf("%0200d", n) }

func TestStoredChunksOpenWhole(t *testing.T) {
	if *writeFixture {
		onChunkSite(t, 1, "", storeFixture)
	}
	onChunkSite(t, 1, "", func(s *chunkSite) {
		n := s.Nodes[0]
		n.Kill()
		n.Disk = unpackFixture(s.T, chunksFixture)
		n.Start()
		s.cl = s.Client()
		var err error
		s.producer, err = s.cl.NewProducer()
		require.NoError(s, err)

		require.Equal(s, 1, s.part().Producers(), "those that have closed are forgotten")
		require.Equal(s, fixtureIDs, s.publishIDs(0, fixtureIDs), "known IDs")
		cancelled := s.send(client.Message{ID: "cancelled", Delay: time.Hour})
		require.True(s, cancelled.Duplicate && cancelled.Cancelled)
		require.False(s, s.send(client.Message{ID: "freed"}).Duplicate)
		delayed, err := s.cl.ScheduleStats(s.Context(), "t")
		require.NoError(s, err)
		require.EqualValues(s, 244, delayed.Waiting)
		for group := range fixtureGroups {
			positions, err := s.cl.Committed(s.Context(), fixtureGroup(group), "t", 0)
			require.NoError(s, err)
			require.EqualValues(s, group, positions[0].Committed)
		}
	})
}

func storeFixture(s *chunkSite) {
	cancelled := s.send(client.Message{ID: "cancelled", Delay: time.Hour})
	freed := s.send(client.Message{ID: "freed", Delay: time.Hour})
	s.addIDs(fixtureIDs)
	s.addDelayed(fixtureDelayed)
	for group := range fixtureGroups {
		require.NoError(s, s.cl.CommitGroup(s.Context(), fixtureGroup(group), "t", map[uint32]uint64{0: uint64(group)}))
	}
	s.save()
	_, err := s.cl.CancelScheduled(s.Context(), "t", 0, cancelled.Ticket)
	require.NoError(s, err)
	_, err = s.cl.CancelAndFreeID(s.Context(), "t", 0, freed.Ticket)
	require.NoError(s, err)
	s.changeDelayed(rand.New(rand.NewPCG(7, 8)), 4)
	s.trim()
	s.save()
	s.closeProducers(s.cl, closedTogether)
	s.Logf("%d delayed messages", len(s.delayed))
	s.Nodes[0].Kill()
	packFixture(s, chunksFixture)
}

func packFixture(s *chunkSite, name string) {
	var packed bytes.Buffer
	zipped := gzip.NewWriter(&packed)
	archive := tar.NewWriter(zipped)
	pack(s.T, archive, s.Nodes[0].Disk, ".")
	require.NoError(s, archive.Close())
	require.NoError(s, zipped.Close())
	require.NoError(s, os.WriteFile(name, packed.Bytes(), 0o644))
}

func pack(t *testing.T, archive *tar.Writer, disk vfs.FS, dir string) {
	entries, err := disk.ReadDir(dir)
	require.NoError(t, err)
	for _, e := range entries {
		name := path.Join(dir, e.Name)
		if e.Dir {
			pack(t, archive, disk, name)
			continue
		}
		content, err := sealed.ReadFile(disk, name)
		require.NoError(t, err)
		require.NoError(t, archive.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: e.Size}))
		_, err = archive.Write(content)
		require.NoError(t, err)
	}
}

func unpackFixture(t *testing.T, name string) *vfs.Mem {
	packed, err := os.ReadFile(name)
	require.NoError(t, err)
	zipped, err := gzip.NewReader(bytes.NewReader(packed))
	require.NoError(t, err)
	disk, archive := vfs.NewMem(), tar.NewReader(zipped)
	for {
		header, err := archive.Next()
		if err == io.EOF {
			return disk
		}
		require.NoError(t, err)
		content, err := io.ReadAll(archive)
		require.NoError(t, err)
		require.NoError(t, disk.MkdirAll(path.Dir(header.Name)))
		require.NoError(t, sealed.WriteFile(disk, header.Name, content))
	}
}

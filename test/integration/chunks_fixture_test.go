package integration

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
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
		n.Disk = clustertest.UnpackDisk(s.T, chunksFixture)
		n.Start()
		s.cl = s.Client()
		var err error
		s.producer, err = s.cl.NewProducer()
		require.NoError(s, err)

		require.Equal(s, 1, s.part().Producers().Len(), "those that have closed are forgotten")
		require.Equal(s, fixtureIDs, s.publishIDs(0, fixtureIDs), "known IDs")
		repeat, err := s.producer.Send(s.Context(), client.Message{Topic: "t", ID: "cancelled", Delay: time.Hour})
		require.True(s, testenv.RefusedAsCancelled(s, repeat, err))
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
	clustertest.PackDisk(s.T, s.Nodes[0].Disk, chunksFixture)
}

package integration

import (
	"context"
	"flag"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

var writeEndedJobsFixture = flag.Bool("write-ended-jobs-fixture", false, "replace "+endedJobsFixture)

const endedJobsFixture = "testdata/ended-jobs.tar.gz"

// saveEndedJobs publishes the jobs v0, v1 and v2 of one key, and saves a checkpoint while the queues are in this state:
//
//	latest    v0 is running and outdated, and the others are finished
//	ordered   v0 is running and cancelled
//	q         was removed as idle; v0 was acked, v1 unfinished, and v2 dead and cancelled
//
// The handlers of v0 run until the test ends.
func (s *chunkSite) saveEndedJobs() {
	hangAtFirst := func(_ context.Context, d *client.Delivery) error {
		if d.Offset == 0 {
			<-s.Context().Done()
		}
		return nil
	}
	latest := s.queueOf(s.cl, "latest", client.Latest(), client.Visibility(time.Hour))
	ordered := s.queueOf(s.cl, "ordered", client.Ordered(), client.Visibility(time.Hour))
	startWorkers(s.T, latest, 2, hangAtFirst)
	startWorkers(s.T, ordered, 2, hangAtFirst)
	for _, value := range []string{"v0", "v1", "v2"} {
		s.send(stepWithKey(value, "k"))
		testenv.Sleep(time.Second)
	}

	idle := s.queueOf(s.cl, "q", client.DisconnectTimeout(10*time.Second))
	s.handle(idle, 3, func(d *client.Delivery) error {
		switch d.Offset {
		case 1:
			return d.Snooze(s.Context(), time.Hour, "")
		case 2:
			return d.Dead(s.Context(), "failed")
		}
		return d.Ack(s.Context())
	})
	testenv.Sleep(time.Second)
	_, err := idle.Cancel(s.Context(), client.JobAt(0, 2))
	require.NoError(s, err)
	testenv.Sleep(time.Minute)
	s.Nodes[0].Broker.Tend(s.Context())
	_, err = s.cl.DescribeSubscription(s.Context(), "t", "q")
	require.ErrorIs(s, err, protocol.UnknownSubscription)

	_, err = ordered.Cancel(s.Context(), client.JobAt(0, 0))
	require.NoError(s, err)
	s.savesOnly = true
	s.save()
}

func TestStoredEndedJobsOfLevel10OpenWhole(t *testing.T) {
	if *writeEndedJobsFixture {
		onChunkSite(t, 1, "", func(s *chunkSite) {
			s.saveEndedJobs()
			s.Nodes[0].Kill()
			clustertest.PackDisk(s.T, s.Nodes[0].Disk, endedJobsFixture)
		})
	}
	onChunkSite(t, 1, "", func(s *chunkSite) {
		n := s.Nodes[0]
		n.Kill()
		n.Disk = clustertest.UnpackDisk(s.T, endedJobsFixture)
		n.Start()
		startedInLatest := startWorkers(s.T, s.queueOf(s.cl, "latest"), 1, nil)
		startedInOrdered := startWorkers(s.T, s.queueOf(s.cl, "ordered"), 1, nil)
		testenv.Sleep(3 * time.Second)
		require.Zero(s, startedInOrdered.Load(), "the cancelled job keeps its key")

		s.queueOf(s.cl, "q")
		stats, err := s.cl.Redrive(s.Context(), "t.dlq", client.RedriveOptions{})
		require.NoError(s, err)
		require.EqualValues(s, 1, stats.Cancelled)
		require.Equal(s, []string{"v1"}, s.received())

		testenv.Sleep(70 * time.Minute) // the stored leases end
		require.EqualValues(s, 2, startedInOrdered.Load())
		require.Zero(s, startedInLatest.Load(), "the outdated job is not retried")
	})
}

func TestAHeldUpgradeStoresNoSectionAboutEndedJobs(t *testing.T) {
	const newestKnown checkpoint.Tag = 36 // to release 0.10.0, which refuses a checkpoint with any other section
	for hold, want := range map[string][]checkpoint.Tag{"": {37, 38}, "0.10.0": nil} {
		onChunkSite(t, 1, hold, func(s *chunkSite) {
			s.saveEndedJobs()
			_, body, err := s.part().Log().LoadCheckpoint()
			require.NoError(s, err)
			stored, err := checkpoint.Read(body)
			require.NoError(s, err)
			var newer []checkpoint.Tag
			for _, section := range stored.Sections {
				if section.Tag > newestKnown {
					newer = append(newer, section.Tag)
				}
			}
			require.Equal(s, want, newer, "upgrade.hold = %q", hold)
		})
	}
}

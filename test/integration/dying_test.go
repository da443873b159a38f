package integration

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// holdLetters keeps the leader of partition 0 from writing dead letters until release is called.
func (s *site) holdLetters() (release func()) {
	return s.Leader("t", 0).Broker.Runtime().DeadLetters.Hold()
}

func TestAJobThatIsReportedDeadCanBeRedrivenAtOnce(t *testing.T) {
	reject := func(s *site, q *client.Queue) {
		s.settleEach(q, 1, func(d *client.Delivery) error { return d.Dead(s.Context(), "bug") })
	}
	for name, kill := range map[string]func(s *site, q *client.Queue){
		"wait": func(s *site, q *client.Queue) {
			reject(s, q)
			status, err := q.Wait(s.Context(), client.JobAt(0, 0))
			require.NoError(s, err)
			require.Equal(s, protocol.StateDead, status.State)
		},
		"status": func(s *site, q *client.Queue) {
			reject(s, q)
			status, err := q.Status(s.Context(), client.JobAt(0, 0))
			require.NoError(s, err)
			require.Equal(s, protocol.StateDead, status.State)
		},
		"operator": func(s *site, _ *client.Queue) {
			selection := jobwire.Selection{Name: "q", Offsets: []uint64{0}}
			require.NoError(s, raw.Of(s.cl).Ask(s.Context(), protocol.OpMessageDead, "t", &selection,
				new(jobwire.Report)))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withReader(t, clustertest.Options{}, nil, func(s *site, _ *client.Client) {
				s.publishPadded(1, 0)
				q := s.queueOf(s.cl, "q")
				time.AfterFunc(time.Second, s.holdLetters())
				kill(s, q)
				stats, err := s.cl.Redrive(s.Context(), "t.dlq", client.RedriveOptions{})
				require.NoError(s, err)
				require.EqualValues(s, 1, stats.Redriven)
			})
		})
	}
}

func TestAJobWhoseLetterIsHeldUpIsReportedDead(t *testing.T) {
	withReader(t, clustertest.Options{Nodes: 1}, nil, func(s *site, _ *client.Client) {
		s.publishPadded(1, 0)
		q := s.queueOf(s.cl, "q")
		defer s.holdLetters()()
		s.settleEach(q, 1, func(d *client.Delivery) error { return d.Dead(s.Context(), "bug") })
		status, err := q.Wait(s.Context(), client.JobAt(0, 0))
		require.NoError(s, err)
		require.Equal(s, protocol.StateDead, status.State)
	})
}

func TestADyingJobDelaysNoOtherWait(t *testing.T) {
	withReader(t, clustertest.Options{Nodes: 1}, nil, func(s *site, _ *client.Client) {
		s.publishPadded(2, 0)
		q := s.queueOf(s.cl, "q")
		next, stop := s.consume(q)
		defer stop()
		ended := make(chan protocol.MessageState, 2)
		for offset := range uint64(2) {
			go func() {
				status, _ := q.Wait(s.Context(), client.JobAt(0, offset)) // a failure shows in the state
				ended <- status.State
			}()
		}
		testenv.Sleep(time.Second)
		release := sync.OnceFunc(s.holdLetters())
		defer release()
		require.NoError(s, next().Dead(s.Context(), "bug"))
		testenv.Sleep(500 * time.Millisecond)
		require.NoError(s, next().AckWithResult(s.Context(), "done"))
		require.Equal(s, protocol.StateAcked, <-ended)
		require.Empty(s, ended)
		release()
		testenv.Sleep(time.Second)
		require.Len(s, ended, 1, "the stored letter wakes the wait")
		require.Equal(s, protocol.StateDead, <-ended)
	})
}

func TestOneRequestForAStatusFindsAJobDead(t *testing.T) {
	withReader(t, clustertest.Options{Nodes: 1}, nil, func(s *site, _ *client.Client) {
		s.publishPadded(1, 0)
		release := s.holdLetters()
		s.settleEach(s.queueOf(s.cl, "q"), 1, func(d *client.Delivery) error {
			time.AfterFunc(100*time.Millisecond, release)
			return d.Dead(s.Context(), "bug")
		})
		topic, err := s.Leader("t", 0).Broker.Topic("t")
		require.NoError(s, err)
		first := &jobwire.Lookups{Queue: jobwire.Queue{Name: "q"}, Jobs: []jobwire.Selector{{}}}
		found, err := topic.Partitions()[0].Jobs().LookUp(s.Context(), first)
		require.NoError(s, err)
		require.Equal(s, protocol.StateDead, found[0].Status.State)
	})
}

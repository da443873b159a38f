package integrationtest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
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
		"operator": func(s *site, _ *client.Queue) {
			selection := jobwire.Selection{Name: "q", Offsets: []uint64{0}}
			require.NoError(s, s.cl.Ask(s.Context(), protocol.OpMessageDead, "t", &selection, new(jobwire.Report)))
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

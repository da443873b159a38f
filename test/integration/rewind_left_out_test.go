package integration

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestARewindLeavesOutCancelledJobsAndTheCopiesOfReplayedOnes(t *testing.T) {
	for name, options := range map[string][]client.QueueOption{"plain": nil, "filtered": {client.Match("type=*")}} {
		t.Run(name, func(t *testing.T) {
			withReplays(t, func(s *chunkSite, interrupt func()) {
				q := s.queue(options...)
				s.sendEvents("redriven", "plain", "cancelled")
				_, err := q.Cancel(s.Context(), client.JobAt(0, 2))
				require.NoError(s, err)
				s.handle(q, 2, func(d *client.Delivery) error {
					if d.Offset == 0 {
						return d.Dead(s.Context(), "failed")
					}
					return d.Ack(s.Context())
				})
				testenv.Sleep(time.Second)
				s.redriveLetters()
				require.Equal(s, []string{"redriven"}, s.received())

				s.rewind(protocol.Start)
				interrupt()
				require.Equal(s, []string{"redriven", "plain"}, s.received())
				interrupt()
				require.Equal(s, protocol.StateCancelled, s.statusAt(q, 2).State)

				s.rewind(protocol.At(1))
				require.Equal(s, []string{"plain", "redriven"}, s.received(), "the original lies before the position")
			})
		})
	}
}

func TestARewindLeavesOutAJobWhoseStepOrCopyWasCancelled(t *testing.T) {
	for name, end := range map[string]client.Handler{
		"step":         continuing(step("next")),
		"delayed step": continuing(stepIn("", "next", time.Hour)),
		"copy":         dying,
	} {
		t.Run(name, func(t *testing.T) {
			onFlowSite(t, 1, client.Prefetch(1), func(s flowSite) {
				s.enqueue("a", step("plain"))
				s.take("a", "plain", succeeding)
				first := s.enqueue("a", step("first"))
				s.take("a", "first", end)
				if name == "copy" {
					s.redriveAll()
				}
				status, err := s.queues["a"].Cancel(s.Context(), first.Follow())
				require.NoError(s, err)
				require.Equal(s, protocol.StateCancelled, status.State)

				_, err = s.cl.RewindQueue(s.Context(), client.Rewind{Topic: "a", Queue: "q"})
				require.NoError(s, err)
				require.Equal(s, []string{"plain"}, s.drain("a"))
			})
		})
	}
}

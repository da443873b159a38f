package integration

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// requireOriginalLetter checks that the job at offset 1 is dead, does not run, and gets the letter of its rejection once.
func (s *chunkSite) requireOriginalLetter(q *client.Queue, interrupt func()) {
	s.Helper()
	requireDead := func() {
		status := s.statusAt(q, 1)
		require.Equal(s, protocol.StateDead, status.State)
		require.Contains(s, status.Error, "bad")
	}
	requireDead()
	interrupt()
	require.Empty(s, s.received())
	requireDead()
	require.Equal(s, []string{"poison: bad"}, s.admitLetters())
	for r, err := range s.cl.Read(s.Context(), "t.dlq", client.From(protocol.At(1)), client.Until(protocol.End)) {
		require.NoError(s, err)
		consumer, _ := r.Headers.Get(jobwire.HeaderLastHolder)
		require.NotEmpty(s, consumer)
	}
	interrupt()
	require.Empty(s, s.received())
	require.Zero(s, s.counts().Retrying)
	requireDead()
}

func TestAReplayedDyingJobThatExpiresGetsItsLetter(t *testing.T) {
	withRefusedLettersAndRecoveries(t, func(s *chunkSite, q *client.Queue, interrupt func()) {
		m := event("poison")
		m.TTL = time.Minute
		s.send(m)
		s.rejectPoison(q, 1)
		testenv.Sleep(2 * time.Minute)
		s.rewind(protocol.Start)
		interrupt()
		require.Empty(s, s.received())
		s.requireOriginalLetter(q, interrupt)
	})
}

func TestAReplayedDyingJobThatOutlivesTheTopicsTTLGetsItsLetter(t *testing.T) {
	withRefusedLettersAndRecoveries(t, func(s *chunkSite, q *client.Queue, interrupt func()) {
		s.sendEvents("poison", "good")
		s.rejectPoison(q, 2)
		s.rewind(protocol.Start)
		_, err := s.cl.AlterTopic(s.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingTTL, Value: 60_000}})
		require.NoError(s, err)
		interrupt()
		testenv.Sleep(2 * time.Minute)
		require.Empty(s, s.received())
		s.requireOriginalLetter(q, interrupt)
	})
}

func TestAReplayedDyingJobThatIsFilteredGetsItsLetter(t *testing.T) {
	withRefusedLettersAndRecoveries(t, func(s *chunkSite, q *client.Queue, interrupt func()) {
		s.sendEvents("poison", "other", "good")
		s.rejectPoison(q, 3)
		q = s.queue(client.Match("type=good"))
		s.rewind(protocol.Start)
		interrupt()
		require.Equal(s, []string{"good"}, s.received())
		s.requireOriginalLetter(q, interrupt)
	})
}

func TestAReplayedDyingJobThatIsReplacedGetsItsLetter(t *testing.T) {
	withRefusedLettersAndRecoveries(t, func(s *chunkSite, q *client.Queue, interrupt func()) {
		s.sendEvents("poison", "good")
		s.rejectPoison(q, 2)
		q = s.queue(client.Latest())
		s.rewind(protocol.Start)
		interrupt()
		require.Equal(s, []string{"good"}, s.received())
		s.requireOriginalLetter(q, interrupt)
	})
}

func TestRetentionWaitsForTheLetterOfAReplayedDyingJob(t *testing.T) {
	withRefusedLettersAndRecoveries(t, func(s *chunkSite, q *client.Queue, interrupt func()) {
		s.queue(client.NoRetain())
		s.queueOf(s.cl, "other", client.NoRetain())
		s.sendEvents("poison", "good")
		s.rejectPoison(q, 2)
		s.rewind(protocol.Start)
		_, err := s.cl.AlterTopic(s.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingRetention, Value: uint64(time.Hour.Milliseconds())}})
		require.NoError(s, err)
		interrupt()
		flowSite{chunkSite: s}.pass(4 * time.Hour)
		require.Equal(s, protocol.StateDead, s.statusAt(q, 1).State)
		interrupt()
		require.Equal(s, []string{"poison: bad"}, s.admitLetters())
		flowSite{chunkSite: s}.pass(4 * time.Hour)
		require.Empty(s, s.values("t"))
	})
}

func TestAWithdrawalLeavesADyingJobDead(t *testing.T) {
	withRefusedLettersAndRecoveries(t, func(s *chunkSite, q *client.Queue, interrupt func()) {
		s.sendEvents("poison", "good")
		s.rejectPoison(q, 2)
		for _, to := range []protocol.Position{protocol.Start, protocol.Start, protocol.At(2)} { // the later ones find it ready
			s.rewind(to)
			testenv.Sleep(time.Second)
			interrupt()
		}
		require.Equal(s, protocol.StateReady, s.statusAt(q, 1).State)
		require.Equal(s, client.WithdrawnRewind{Messages: 2}, s.withdraw())
		s.requireOriginalLetter(q, interrupt)
	})
}

func TestAReplayedDyingJobThatDiesAgainGetsOnlyItsNewLetter(t *testing.T) {
	withRefusedLettersAndRecoveries(t, func(s *chunkSite, q *client.Queue, interrupt func()) {
		s.sendEvents("poison")
		s.rejectPoison(q, 1)
		s.rewind(protocol.Start)
		interrupt()
		s.handle(q, 1, func(d *client.Delivery) error { return d.Dead(s.Context(), "worse") })
		interrupt()
		require.Zero(s, s.withdraw())
		require.Equal(s, []string{"poison: worse"}, s.admitLetters())
	})
}

func TestAWithdrawalDoesNotRepeatAnUnconfirmedLetter(t *testing.T) {
	withRefusedLetters(t, clustertest.Options{}, func(s *chunkSite, q *client.Queue) {
		s.sendEvents("poison")
		s.rejectPoison(q, 1)
		s.writeLetterUnconfirmed(1)
		testenv.Sleep(time.Second)
		s.rewind(protocol.Start)
		s.withdraw()
		require.Equal(s, []string{"poison: unconfirmed"}, s.admitLetters())
		require.Zero(s, s.counts().Retrying)
	})
}

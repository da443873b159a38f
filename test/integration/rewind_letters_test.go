package integration

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/letters"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// withRefusedLetters runs test with a queue q whose dead letters wait until admitLetters. Its filter keeps out offset 0.
func withRefusedLetters(t *testing.T, o clustertest.Options, test func(s *chunkSite, q *client.Queue)) {
	withReader(t, o, nil, func(s *site, _ *client.Client) {
		s.allowReader(access.ResourceGroup, "q", protocol.RightRead)
		s.limitLetters()
		q := s.queue(client.Match("type=*"))
		s.publishPadded(1, readersLimit*2/3)
		s.killEach(s.queueOf(s.cl, "other"), 1)
		testenv.Sleep(time.Second)
		test(&chunkSite{site: s, savesOnly: true}, q)
	})
}

// withRefusedLettersAndRecoveries is withRefusedLetters for each way in which a partition gets its state again.
func withRefusedLettersAndRecoveries(t *testing.T, test func(s *chunkSite, q *client.Queue, interrupt func())) {
	failOver := func(s *chunkSite) { s.Transfer("t", 0, s.Others(s.leader())[0]) }
	for name, interrupt := range map[string]func(*chunkSite){
		"live":     func(*chunkSite) {},
		"rebuild":  func(s *chunkSite) { require.NoError(s, s.part().Inspect().Rebuild()) },
		"failover": failOver,
		"checkpoint": func(s *chunkSite) {
			s.save()
			failOver(s)
		},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "live" {
				soak.FurtherLayout(t)
			}
			withRefusedLetters(t, clustertest.Options{}, func(s *chunkSite, q *client.Queue) { test(s, q, func() { interrupt(s) }) })
		})
	}
}

// admitLetters follows the advice of the refusal, and returns the values and errors of the letters of q.
func (s *site) admitLetters() (found []string) {
	_, err := s.cl.AlterTopic(s.Context(), "t.dlq", protocol.TopicSettings{{ID: protocol.SettingRetentionBytes, Value: 64 * readersLimit}})
	require.NoError(s, err)
	testenv.Sleep(time.Minute)
	for r, err := range s.cl.Read(s.Context(), "t.dlq", client.From(protocol.At(1)), client.Until(protocol.End)) {
		require.NoError(s, err)
		cause, _ := r.Headers.Get(jobwire.HeaderDeadError)
		found = append(found, string(r.Value)+": "+string(cause))
	}
	return found
}

// rejectPoison settles the next n jobs, and rejects those whose values begin with poison.
func (s *site) rejectPoison(q *client.Queue, n int) {
	s.handle(q, n, func(d *client.Delivery) error {
		if strings.HasPrefix(string(d.Value), "poison") {
			return d.Dead(s.Context(), "bad")
		}
		return d.Ack(s.Context())
	})
}

func TestARewindDoesNotWaitForARefusedLetter(t *testing.T) {
	withRefusedLettersAndRecoveries(t, func(s *chunkSite, q *client.Queue, interrupt func()) {
		s.sendEvents("poison before", "good", "poison after")
		s.rejectPoison(q, 3)
		for range 2 {
			s.rewind(protocol.At(2))
			interrupt()
		}
		s.sendEvents("new")
		require.Equal(s, []string{"good", "poison after", "new"}, s.received())
		interrupt()
		require.Equal(s, protocol.StateDead, s.statusAt(q, 1).State)
		require.Equal(s, protocol.StateAcked, s.statusAt(q, 3).State)
		testenv.Sleep(time.Minute)
		require.Contains(s, s.queueActivity().Diagnosis, "at least 1 dead job waits for the dead-letter topic")
		require.Equal(s, []string{"poison before: bad"}, s.admitLetters())
		require.Zero(s, s.counts().Retrying)
		require.Equal(s, protocol.StateDead, s.statusAt(q, 1).State)
	})
}

func TestADeadStepKeepsItsLetterThroughALongReplay(t *testing.T) {
	withRefusedLettersAndRecoveries(t, func(s *chunkSite, q *client.Queue, interrupt func()) {
		s.publishPadded(20, 30_000) // so that the backfill runs in the background
		s.sendEvents("parent")
		s.handle(q, 1, func(d *client.Delivery) error {
			return d.Batch(s.Context(), []client.Message{event("poison part"), event("part")}, event("callback").AllowingFailedParts())
		})
		s.rejectPoison(q, 2)
		s.rewind(protocol.Start)
		interrupt()
		require.Empty(s, s.received())
		require.Equal(s, []string{"poison part: bad"}, s.admitLetters())
		require.Equal(s, []string{"callback"}, s.received())
	})
}

func TestALetterThatWasWrittenBeforeARewindIsNotWrittenAgain(t *testing.T) {
	withRefusedLetters(t, clustertest.Options{}, func(s *chunkSite, q *client.Queue) {
		s.sendEvents("poison", "good")
		s.rejectPoison(q, 2)
		s.writeLetterUnconfirmed(1)
		testenv.Sleep(time.Second)
		s.rewind(protocol.At(2))
		require.Equal(s, []string{"poison: unconfirmed"}, s.admitLetters())
		require.Zero(s, s.counts().Retrying)
	})
}

// writeLetterUnconfirmed stores the letter of a job of q, as an attempt does whose answer is lost.
func (s *site) writeLetterUnconfirmed(offset uint64) {
	info, err := s.cl.DescribeSubscription(s.Context(), "t", "q")
	require.NoError(s, err)
	source := letters.LetterSource{Topic: "t", Subscription: "q", Generation: info.Generation}
	var batch protocol.Batch
	headers := source.Headers(&queue.Dying{Offset: offset, Reason: "rejected: unconfirmed"}, time.Now().UnixNano(), nil)
	require.NoError(s, batch.Add(nil, []byte("poison"), headers))
	topic, err := s.Leader("t.dlq", 0).Broker.Topic("t.dlq")
	require.NoError(s, err)
	_, err = topic.Partitions()[0].LetterReceiver().Append(s.Context(), &letters.LetterQuery{}, batch.Seal())
	require.NoError(s, err)
}

func TestAReplayedJobThatExpiresGetsALetterOnlyIfItHadNotFinished(t *testing.T) {
	const ttl = time.Hour
	for name, c := range map[string]struct {
		topic  protocol.TopicSettings
		ownTTL time.Duration
	}{
		"own ttl":   {ownTTL: ttl},
		"topic ttl": {topic: protocol.TopicSettings{{ID: protocol.SettingTTL, Value: uint64(ttl.Milliseconds())}}},
		"retention": {topic: protocol.TopicSettings{{ID: protocol.SettingRetention, Value: uint64(ttl.Milliseconds())}}},
	} {
		t.Run(name, func(t *testing.T) {
			withReplays(t, func(s *chunkSite, interrupt func()) {
				q := s.queue(client.DeadExpired(), client.NoRetain())
				for _, value := range []string{"acked", "unfinished", "acked too"} {
					s.send(client.Message{Value: []byte(value), TTL: c.ownTTL})
				}
				s.handle(q, 3, func(d *client.Delivery) error {
					if d.Offset == 1 {
						return d.Snooze(s.Context(), time.Minute, "")
					}
					return d.Ack(s.Context())
				})
				if c.topic != nil {
					_, err := s.cl.AlterTopic(s.Context(), "t", c.topic)
					require.NoError(s, err)
				}
				for range 2 { // the second finds all three unsettled
					s.rewind(protocol.Start)
					interrupt()
				}
				flowSite{chunkSite: s}.pass(4 * ttl)
				require.Empty(s, s.received())
				require.Equal(s, []string{"unfinished"}, s.values("t.dlq"))
			})
		})
	}
}

func TestARewindLeavesOutWhatHasOutlivedTheTopicsTTL(t *testing.T) {
	onScannerSite(t, 1, []client.TopicOption{client.TopicTTL(time.Minute)}, func(s *scannerSite) {
		s.queue()
		s.sendEvents("a", "b")
		s.received()
		testenv.Sleep(2 * time.Minute)
		require.Equal(s, client.Rewound{From: 2}, s.rewind(protocol.Start))
	})
}

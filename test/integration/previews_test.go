package integration

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// previewSite gives the topic t a random history. The bits of the seed choose its features.
type previewSite struct {
	*site
	rng                       *rand.Rand
	compacts, filters, chains bool // chains = flows, and redrives for another queue
	retains                   bool // the queues' setting
	redrove                   bool // the topic has copies that readers skip
	transactions              *client.TransactionalProducer
	q, other                  *client.Queue
}

// lowRetention is longer than a history and the next round of maintenance together.
const lowRetention = 2 * time.Minute

func TestPreviewsAgreeWithTheirResults(t *testing.T) {
	for seed := range uint64(16) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			onStandalone(t, nil, func(base *site) {
				s := newPreviewSite(base, seed)
				checks := []func(){s.checkRewind, s.checkRewind, s.checkTrim, s.checkSeek, s.checkPurge, s.checkRedrive}
				for _, i := range s.rng.Perm(len(checks)) {
					s.addHistory()
					checks[i]()
				}
				// These share one history, which a pause divides into old and new messages.
				testenv.Sleep(lowRetention)
				s.addHistory()
				s.checkLowerRetention()
				s.checkDrop()
				s.checkQueueDeletion()
				s.checkTopicDeletion()
			})
		})
	}
}

func newPreviewSite(base *site, seed uint64) *previewSite {
	s := &previewSite{site: base, rng: rand.New(rand.NewPCG(seed, 0))}
	s.compacts, s.filters, s.chains = seed&1 != 0, seed&2 != 0, seed&4 != 0
	if s.compacts {
		s.alter(protocol.SettingCleanup, uint64(protocol.CleanupCompact))
	}
	var options []client.QueueOption
	if s.filters {
		options = append(options, client.Match("type=a"))
	}
	s.q = s.queue(options...)
	s.other = s.queueOf(s.cl, "other")
	if s.retains = seed&8 != 0; !s.retains {
		off := protocol.SubscriptionSettings{{ID: protocol.SettingRetain, Value: 0}}
		for _, name := range []string{"q", "other"} {
			_, err := s.cl.AlterSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: name, Settings: off})
			require.NoError(s, err)
		}
	}
	s.transactions = transactionalProducer(s.T, s.cl, "x")
	return s
}

func (s *previewSite) message() client.Message {
	m := event([]string{"a", "b"}[s.rng.IntN(2)])
	m.Key = fmt.Append(nil, s.rng.IntN(20))
	return m
}

// addHistory publishes batches and transactions, and lets the queues work on some of them.
func (s *previewSite) addHistory() {
	ctx := s.Context()
	for range 3 {
		for range 1 + s.rng.IntN(8) {
			require.NoError(s, s.producer.Async(s.message(), nil))
		}
		s.send(s.message())
		tx := begin(s.T, s.transactions)
		for range 1 + s.rng.IntN(3) {
			_, err := tx.Send(ctx, s.message())
			require.NoError(s, err)
		}
		end := []func(context.Context) error{tx.Commit, tx.Abort}[s.rng.IntN(2)]
		require.NoError(s, end(ctx))
	}
	s.drain(s.q, func(d *client.Delivery) error {
		switch choice := s.rng.IntN(6); {
		case choice == 0:
			return d.NackIn(ctx, time.Hour, "later")
		case choice == 1 && s.chains && !s.compacts: // a compacted topic refuses flows
			return d.Then(ctx, s.message())
		}
		return d.Ack(ctx)
	})
	s.killSome()
	if s.chains {
		s.checkRedrive()
	}
	if s.compacts {
		s.compactNow()
	}
	s.send(s.message())
	testenv.Sleep(2 * time.Second) // for the filter's record
}

// killSome gives the other queue dead letters.
func (s *previewSite) killSome() {
	s.drain(s.other, func(d *client.Delivery) error {
		if s.rng.IntN(4) == 0 {
			return d.Dead(s.Context(), "bad")
		}
		return d.Ack(s.Context())
	})
}

// drain settles the ready jobs of a queue, and returns their number.
func (s *previewSite) drain(q *client.Queue, settle func(*client.Delivery) error) (settled uint64) {
	ctx, cancel := context.WithTimeout(s.Context(), 3*time.Second)
	defer cancel()
	for d, err := range q.Deliveries(ctx) {
		if ctx.Err() != nil {
			break
		}
		require.NoError(s, err)
		require.NoError(s, settle(d))
		settled++
	}
	return settled
}

// position returns an offset of a retained message, or of a gap.
func (s *previewSite) position() protocol.Position {
	info, err := s.cl.DescribeTopic(s.Context(), "t")
	require.NoError(s, err)
	p := info.Partitions[0]
	return protocol.At(p.Start + s.rng.Uint64N(p.End-p.Start))
}

// readable counts the messages that a reader gets from a position on.
func (s *previewSite) readable(from protocol.Position) (messages uint64) {
	for _, err := range s.cl.Read(s.Context(), "t", client.From(from), client.Until(protocol.End)) {
		require.NoError(s, err)
		messages++
	}
	return messages
}

// requireCount requires that a reported number is the actual one, or at least that if it may be a bound.
func (s *previewSite) requireCount(what string, reported, actual uint64, mayBeBound bool) {
	s.Helper()
	if mayBeBound {
		require.GreaterOrEqual(s, reported, actual, what)
	} else {
		require.Equal(s, actual, reported, what)
	}
}

func (s *previewSite) checkRewind() {
	request := client.Rewind{Topic: "t", Queue: "q", To: s.position(), Preview: true}
	preview, err := s.cl.RewindQueue(s.Context(), request)
	require.NoError(s, err)
	done := s.rewind(request.To)
	require.Equal(s, preview[0], done)
	ran := s.drain(s.q, func(d *client.Delivery) error { return d.Ack(s.Context()) })
	require.GreaterOrEqual(s, ran, done.Messages)
	s.requireCount("replayed", done.Messages+done.Waiting, ran, s.compacts) // compaction also removes waiting jobs
}

func (s *previewSite) checkTrim() {
	to, before := s.position(), s.readable(protocol.Start)
	preview, err := s.cl.TrimTopic(s.Context(), "t", 0, to, true)
	require.NoError(s, err)
	require.Equal(s, before, s.readable(protocol.Start))
	losses, unfinished := manage.PreviewTrimLosses(s.Context(), s.cl, "t", preview), s.unfinishedWork()
	done, err := s.cl.TrimTopic(s.Context(), "t", 0, to, false)
	require.NoError(s, err)
	s.requireLosses(losses, unfinished)
	require.Equal(s, preview[0].Start, done[0].Start)
	require.Equal(s, preview[0].Records, done[0].Records)
	require.True(s, done[0].TrimIsExact())
	s.requireCount("trimmed", done[0].Records, before-s.readable(protocol.Start), s.chains || s.redrove)
}

// unfinishedWork returns, by name, the unfinished jobs of each queue and the unread messages of the group g.
func (s *previewSite) unfinishedWork() map[string]uint64 {
	work := map[string]uint64{}
	for info, err := range s.cl.Subscriptions(s.Context(), "t") {
		require.NoError(s, err)
		work[info.Spec.Name] = info.Counts.Ready + info.Counts.Leased + info.Counts.Retrying
	}
	start, err := s.cl.Offsets(s.Context(), "t", protocol.Start)
	require.NoError(s, err)
	group, err := s.cl.DescribeGroup(s.Context(), "g")
	require.NoError(s, err)
	for _, p := range group.Partitions {
		work["g"] = s.readable(protocol.At(max(p.Committed, start[0].Offset)))
	}
	return work
}

// requireLosses compares previewed losses with the work that has disappeared since before.
func (s *previewSite) requireLosses(preview manage.Losses, before map[string]uint64) {
	s.Helper()
	require.Zero(s, preview.Uncounted)
	previewed := map[string]manage.Loss{}
	for _, loss := range slices.Concat(preview.Queues, preview.Groups) {
		previewed[loss.Name] = loss
	}
	for name, left := range s.unfinishedWork() {
		s.requireCount("lost by "+name, previewed[name].Count, before[name]-left, previewed[name].AtMost)
	}
}

func (s *previewSite) checkLowerRetention() {
	changes := protocol.TopicSettings{{ID: protocol.SettingRetention, Value: uint64(lowRetention.Milliseconds())}}
	if s.compacts {
		both := protocol.CleanupCompact | protocol.CleanupDelete
		changes = append(changes, protocol.Setting{ID: protocol.SettingCleanup, Value: uint64(both)})
	}
	info, err := s.cl.DescribeTopic(s.Context(), "t")
	require.NoError(s, err)
	preview := manage.PreviewSettingsChange(s.Context(), s.cl, &info, changes)
	require.NotZero(s, preview.Messages)
	before, unfinished := s.readable(protocol.Start), s.unfinishedWork()
	_, err = s.cl.AlterTopic(s.Context(), "t", changes)
	require.NoError(s, err)
	testenv.Sleep(lowRetention / 2)
	mayBeBound := preview.AtMost() || s.chains || s.redrove
	s.requireCount("removed", preview.Messages, before-s.readable(protocol.Start), mayBeBound)
	s.requireLosses(preview.Losses, unfinished)
}

func (s *previewSite) checkDrop() {
	view, err := manage.AvailabilityOf(s.Context(), s.cl, "t")
	require.NoError(s, err)
	letters, err := jobs.SelectLetters(s.Context(), s.cl, view, "t", jobs.LetterFilter{})
	require.NoError(s, err)
	drop := func(dry bool) uint64 {
		tally, err := letters.Count(s.Context(), 0)
		require.NoError(s, err)
		stats, err := tally.Move(s.Context(), false, client.RedriveOptions{DryRun: dry})
		require.NoError(s, err)
		return stats.Redriven
	}
	s.send(s.message())
	s.drain(s.other, func(d *client.Delivery) error { return d.Dead(s.Context(), "bad") })
	preview := drop(true)
	require.NotZero(s, preview)
	require.Equal(s, preview, drop(false))
	require.Zero(s, drop(true))
}

// openBatch makes a job of q return a batch, if the topic has flows, and returns the number of batches that it opened.
func (s *previewSite) openBatch() uint64 {
	if !s.chains || s.compacts {
		return 0
	}
	s.sendEvents("a")
	s.handle(s.q, 1, func(d *client.Delivery) error {
		return d.Batch(s.Context(), []client.Message{s.message(), s.message()}, s.message())
	})
	testenv.Sleep(2 * time.Second) // for its parts
	return 1
}

// checkQueueDeletion compares the preview with the jobs that could be listed, because a deletion returns no number.
func (s *previewSite) checkQueueDeletion() {
	batches := s.openBatch()
	preview, err := manage.PreviewQueueDeletion(s.Context(), s.cl, "t", "q")
	require.NoError(s, err)
	listed := map[protocol.MessageState]uint64{}
	for job, err := range s.cl.Peek(s.Context(), "t", 0, "q", protocol.StateAny, 0) {
		require.NoError(s, err)
		listed[job.State]++
	}
	require.Equal(s, listed[protocol.StateReady], preview.Ready)
	require.Equal(s, listed[protocol.StateLeased], preview.Leased)
	require.Equal(s, listed[protocol.StateRetrying], preview.Retrying)
	require.Equal(s, batches, preview.Batches)

	messages, others := s.readable(protocol.Start), s.unfinishedWork()
	require.NoError(s, s.cl.DeleteSubscription(s.Context(), "t", "q"))
	delete(others, "q")
	require.Equal(s, others, s.unfinishedWork())
	require.Equal(s, messages, s.readable(protocol.Start))
}

// checkTopicDeletion checks the bound that the command line and the console take from the topic's description.
func (s *previewSite) checkTopicDeletion() {
	info, err := s.cl.DescribeTopic(s.Context(), "t")
	require.NoError(s, err)
	s.requireCount("deleted", info.Partitions[0].End-info.Partitions[0].Start, s.readable(protocol.Start), true)
	require.NoError(s, s.cl.DeleteTopic(s.Context(), "t"))
	_, err = s.cl.DescribeTopic(s.Context(), "t")
	require.ErrorIs(s, err, protocol.UnknownTopic)
}

func (s *previewSite) checkSeek() {
	seekTo := func(to protocol.Position) (repeated, skipped uint64) {
		seek, err := manage.PreviewSeek(s.Context(), s.cl, "g", "t", []protocol.OffsetsItem{{Position: to}})
		require.NoError(s, err)
		previewed := seek.Moves
		s.send(s.message()) // moves the end
		require.NoError(s, seek.Apply(s.Context(), s.cl))
		require.Equal(s, previewed, seek.Moves)
		return seek.Distance()
	}
	from, all := s.position(), s.readable(protocol.Start)
	_, skipped := seekTo(protocol.End)
	s.requireCount("skipped", skipped, all, true)
	again := s.readable(from) - 1
	repeated, _ := seekTo(from)
	s.requireCount("repeated", repeated, again, true)
	info, err := s.cl.DescribeGroup(s.Context(), "g")
	require.NoError(s, err)
	s.requireCount("lag", info.Partitions[0].Lag, s.readable(from), s.compacts || s.chains || s.redrove)
}

func (s *previewSite) checkPurge() {
	batches := s.openBatch()
	preview, err := manage.PreviewPurge(s.Context(), s.cl, "t", "q")
	require.NoError(s, err)
	purged, err := s.cl.PurgeSubscription(s.Context(), "t", "q")
	require.NoError(s, err)
	require.Equal(s, preview.Jobs(), purged)
	require.Equal(s, batches, preview.Batches)
	left, err := manage.PreviewQueueDeletion(s.Context(), s.cl, "t", "q")
	require.NoError(s, err)
	require.Zero(s, left.Jobs()+left.Batches)
}

func (s *previewSite) checkRedrive() {
	preview, err := s.cl.Redrive(s.Context(), "t.dlq", client.RedriveOptions{DryRun: true})
	require.NoError(s, err)
	done, err := s.cl.Redrive(s.Context(), "t.dlq", client.RedriveOptions{})
	require.NoError(s, err)
	require.Equal(s, preview.Redriven, done.Redriven)
	s.redrove = true
}

func TestARewindLosesNoWaitingJobThatItsFilterDoesNotMatch(t *testing.T) {
	onCluster(t, nil, func(s *site) {
		s.queue()
		s.sendEvents("b.done", "a")
		s.received()
		s.sendEvents("b.waiting")
		require.NoError(s, s.cl.PauseSubscription(s.Context(), "t", "q")) // so that a new filter leaves its jobs
		s.queue(client.Match("type=a"))
		s.sendEvents("b.filtered")
		testenv.Sleep(5 * time.Second)

		require.Equal(s, client.Rewound{Messages: 1, Waiting: 1}, s.rewind(protocol.Start))
		s.rewind(protocol.Start)
		s.failOver()
		testenv.Sleep(10 * time.Second)
		require.NoError(s, s.cl.ResumeSubscription(s.Context(), "t", "q"))
		require.Equal(s, []string{"a"}, s.received())
		require.Equal(s, []string{"b.waiting"}, s.values("t.dlq"))
	})
}

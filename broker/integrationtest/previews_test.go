package integrationtest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/api/manage"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// previewSite gives the topic t a random history. The bits of the seed choose its features.
type previewSite struct {
	*site
	rng                       *rand.Rand
	compacts, filters, chains bool // chains = flows, and redrives for another queue
	redrove                   bool // the topic has copies that readers skip
	transactions              *client.TransactionalProducer
	q, other                  *client.Queue
}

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
func (s *previewSite) drain(q *client.Queue, settle func(*client.Delivery) error) (jobs uint64) {
	ctx, cancel := context.WithTimeout(s.Context(), 3*time.Second)
	defer cancel()
	for d, err := range q.Deliveries(ctx) {
		if ctx.Err() != nil {
			break
		}
		require.NoError(s, err)
		require.NoError(s, settle(d))
		jobs++
	}
	return jobs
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
	done, err := s.cl.TrimTopic(s.Context(), "t", 0, to, false)
	require.NoError(s, err)
	require.Equal(s, preview[0].Start, done[0].Start)
	require.Equal(s, preview[0].Records, done[0].Records)
	require.True(s, done[0].TrimIsExact())
	s.requireCount("trimmed", done[0].Records, before-s.readable(protocol.Start), s.chains || s.redrove)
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
	before := s.counts()
	purged, err := s.cl.PurgeSubscription(s.Context(), "t", "q")
	require.NoError(s, err)
	require.Equal(s, before.Ready+before.Leased+before.Retrying, purged)
}

func (s *previewSite) checkRedrive() {
	preview, err := s.cl.Redrive(s.Context(), "t.dlq", client.RedriveOptions{DryRun: true})
	require.NoError(s, err)
	done, err := s.cl.Redrive(s.Context(), "t.dlq", client.RedriveOptions{})
	require.NoError(s, err)
	require.Equal(s, preview.Redriven, done.Redriven)
	s.redrove = true
}

func TestARewindKeepsWaitingJobsThatItsFilterDoesNotMatch(t *testing.T) {
	withReader(t, clustertest.Options{}, nil, func(s *site, reader *client.Client) {
		s.queue()
		s.sendEvents("b.done", "a")
		s.received()
		s.sendEvents("b.waiting")
		// A user who may not remove jobs leaves them in the queue.
		s.allowReader(access.ResourceGroup, "q", protocol.RightRead, protocol.RightCreate, protocol.RightDescribe)
		_, err := reader.AlterSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: "q", Match: "type=a"})
		require.NoError(s, err)
		s.sendEvents("b.filtered")
		testenv.Sleep(5 * time.Second)

		require.Equal(s, client.Rewound{Messages: 1, Waiting: 1}, s.rewind(protocol.Start))
		s.rewind(protocol.Start)
		s.failOver()
		testenv.Sleep(10 * time.Second)
		require.Equal(s, []string{"a", "b.waiting"}, s.received())
	})
}

func TestAFilteredQueueIsNotRewoundWhileAnUpgradeIsHeld(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t, clustertest.Options{Cluster: func(_ *clustertest.Node, o *cluster.Options) {
			o.Build = peer.Build{Level: meta.CurrentLevel, Hold: meta.LevelFilteredRewinds - 1}
		}}).Client()
		rewind := client.Rewind{Topic: "jobs", Queue: "q"}
		jobQueue(t, c, 0)
		_, err := c.RewindQueue(t.Context(), rewind)
		require.NoError(t, err)
		_, err = c.AlterSubscription(t.Context(), "jobs", protocol.SubscriptionSpec{Name: "q", Match: "type=a"})
		require.NoError(t, err)
		_, err = c.RewindQueue(t.Context(), rewind)
		require.ErrorIs(t, err, protocol.Unsupported)
	})
}

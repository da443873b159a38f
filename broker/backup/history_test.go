package backup

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// acknowledged is what the clients of a history have been told.
type acknowledged struct {
	events    []string          // of a topic with retention_bytes
	retained  int               // how many of them that limit certainly keeps
	latest    map[string]string // of a compacted topic
	recreated []string
	results   []string // of the jobs that were acked, in transactions
	jobs      int
	committed uint64
}

// history changes a site at random.
type history struct {
	*site
	acknowledged
	rng      *rand.Rand
	producer *client.Producer
	serial   int
}

const historyPadding = 24 << 10

func (h *history) send(topic, key string, padding int) string {
	h.serial++
	value := strconv.Itoa(h.serial)
	_, err := h.producer.Send(h.Context(), client.Message{Topic: topic, Key: []byte(key), Value: []byte(value + strings.Repeat(" ", padding))})
	require.NoError(h, err)
	return value
}

func (h *history) publish() {
	for range 1 + h.rng.IntN(3) {
		h.events = append(h.events, h.send("events", "k", historyPadding))
		key := strconv.Itoa(h.rng.IntN(3))
		h.latest[key] = h.send("table", key, historyPadding)
		h.recreated = append(h.recreated, h.send("recreated", "k", 0))
		h.send("jobs", key, 0)
		h.jobs++
	}
	h.committed = uint64(len(h.events))
	require.NoError(h, h.cl.CommitGroup(h.Context(), "g", "events", map[uint32]uint64{0: h.committed}))
}

// transact acks a job and publishes its result in one transaction. It calls point once: while the job is leased, or
// right after the commit.
func (h *history) transact(point func()) {
	q, err := h.cl.Queue("jobs", "w")
	require.NoError(h, err)
	early := h.rng.IntN(3) == 0
	for d, err := range q.Deliveries(h.Context()) {
		require.NoError(h, err)
		value := string(d.Value)
		if early {
			point()
		}
		require.NoError(h, d.AckAndSendAtomic(h.Context(), h.producer, client.Message{Topic: "results", Value: []byte(value)}))
		h.results = append(h.results, value)
		if !early {
			point()
		}
		break
	}
}

func (h *history) failOver() {
	if h.cluster == nil {
		h.restart()
		return
	}
	n := h.cluster.Leader([]string{"events", "table", "jobs"}[h.rng.IntN(3)], 0)
	n.PowerCut(rand.New(rand.NewPCG(h.rng.Uint64(), 0))) // how many numbers it draws depends on timing
	h.publish()
	n.Start()
	h.cluster.Settle()
}

func (h *history) rebuild() {
	if h.cluster == nil {
		return
	}
	n := h.cluster.Nodes[1+h.rng.IntN(2)]
	n.Kill()
	n.Disk = vfs.NewMem()
	n.Start()
	h.cluster.Await("the rebuilt node", func() bool { return n.Member.Synced(h.Context()) == nil })
	h.cluster.Settle()
	for _, topic := range []string{"events", "table", "jobs"} {
		h.cluster.Transfer(topic, 0, n)
	}
}

func (h *history) cleanUp() {
	_, err := h.cl.CompactTopic(h.Context(), "table", 0)
	require.NoError(h, err)
	testenv.Sleep(35 * time.Second)
}

func (h *history) recreate() {
	require.NoError(h, h.cl.DeleteTopic(h.Context(), "recreated"))
	made(h.T, h.cl, "recreated", partitions(1))
	h.recreated = nil
}

// check compares a restored broker.
func (want acknowledged) check(t *testing.T, cl *client.Client) {
	testenv.Sleep(2 * time.Second) // completes a transaction that was committed just before the point
	events := strings.Fields(strings.Join(values(t, cl, "events"), ""))
	require.GreaterOrEqual(t, len(events), want.retained)
	require.Equal(t, want.events[len(want.events)-len(events):], events)
	latest := map[string]string{}
	for r, err := range cl.Read(t.Context(), "table", client.Until(protocol.End)) {
		require.NoError(t, err)
		latest[string(r.Key)] = strings.TrimSpace(string(r.Value))
	}
	require.Equal(t, want.latest, latest)
	require.Equal(t, want.recreated, values(t, cl, "recreated"))
	info, err := cl.DescribeSubscription(t.Context(), "jobs", "w")
	require.NoError(t, err)
	require.EqualValues(t, want.jobs, info.Counts.Accepted)
	require.EqualValues(t, len(want.results), info.Counts.Acked)
	require.ElementsMatch(t, want.results, values(t, cl, "results"))
	positions, err := cl.Committed(t.Context(), "g", "events", 0)
	require.NoError(t, err)
	require.Equal(t, want.committed, positions[0].Committed)
}

// Guarantee: a backup holds one consistent point in time.
func TestRandomPointsHoldWhatWasAcknowledged(t *testing.T) {
	soak.Exhaustive(t)
	for seed := range uint64(soak.Size(1, 8)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { onEachSite(t, func(s *site) { testHistory(s, seed) }) })
	}
}

func testHistory(s *site, seed uint64) {
	small := protocol.Setting{ID: protocol.SettingSegmentBytes, Value: 64 << 10}
	made(s.T, s.cl, "events", partitions(1), small, protocol.Setting{ID: protocol.SettingRetentionBytes, Value: 8 * historyPadding})
	made(s.T, s.cl, "table", partitions(1), small, protocol.Setting{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)},
		protocol.Setting{ID: protocol.SettingArchive, Value: 1})
	made(s.T, s.cl, "recreated", partitions(1))
	made(s.T, s.cl, "jobs", partitions(2))
	made(s.T, s.cl, "results", partitions(2))
	producer, err := s.cl.NewProducer()
	require.NoError(s, err)
	h := &history{site: s, rng: rand.New(rand.NewPCG(seed, 0)), producer: producer}
	h.latest = map[string]string{}
	store := s.TempDir()
	f := s.follower(store)
	steps := []func(){h.failOver, h.rebuild, h.cleanUp, h.recreate, func() { f = s.follower(store) }, func() { f.o.NewChain = true }}
	var times []string
	var states []acknowledged
	for _, step := range slices.Concat(h.rng.Perm(len(steps)), h.rng.Perm(len(steps))) {
		steps[step]()
		h.publish()
		h.transact(func() {
			times = append(times, s.point(f))
			state := h.acknowledged
			state.latest, state.retained = maps.Clone(h.latest), min(len(h.events), 5)
			states = append(states, state)
		})
	}
	require.Less(s, len(values(s.T, s.cl, "events")), len(h.events), "retention has run")
	require.Less(s, len(values(s.T, s.cl, "table")), len(h.events), "compaction has run")
	for _, i := range h.rng.Perm(len(times))[:soak.Size(8, len(times))] {
		s.Logf("point %d at %s", i, times[i])
		brokerAt(s.T, store, times[i], func(cl *client.Client) { states[i].check(s.T, cl) })
	}
}

package crashtest

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"runtime"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/history"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// What a torture runs over, from the environment: how many lives, the seed, and a file for the
// receipt, a JSON line.
const (
	livesVariable   = "MILLRACE_TORTURE_LIVES"
	seedVariable    = "MILLRACE_TORTURE_SEED"
	receiptVariable = "MILLRACE_TORTURE_RECEIPT"

	livesByDefault = 2
)

// Beside the jobs and the table, a log that keeps everything, and one that retention bites.
const (
	logTopic   = "log"
	shortTopic = "short"
	readers    = "readers"
)

// torture is a broker that is killed at random instants under every kind of load.
type torture struct {
	n            *node
	log, short   *witness
	jobs         jobs
	table        table
	group        coverage
	longestStart time.Duration
}

// torturer is one client of it; stage says when it stops: those that send first, then the others.
type torturer struct {
	stage int
	run   func(ctx context.Context) error
}

func (u *torture) torturers() []torturer {
	n := u.n
	list := []torturer{
		{0, func(ctx context.Context) error { return u.jobs.produces(ctx, n) }},
		{0, func(ctx context.Context) error { return u.short.produces(ctx, n, "s", 1000) }},
		{0, func(ctx context.Context) error { return u.table.compacts(ctx, n) }},
		{1, func(ctx context.Context) error { return u.log.follows(ctx, n, "follower") }},
		{1, func(ctx context.Context) error { return u.log.asks(ctx, n) }},
		{1, func(ctx context.Context) error { return u.short.asks(ctx, n) }},
	}
	for i := range 2 {
		list = append(list,
			torturer{0, func(ctx context.Context) error { return u.log.produces(ctx, n, fmt.Sprint("p", i), 100) }},
			torturer{0, func(ctx context.Context) error { return u.table.writes(ctx, n, fmt.Sprint("w", i)) }},
			torturer{1, func(ctx context.Context) error { return u.group.reads(ctx, n) }},
			torturer{1, func(ctx context.Context) error { return u.jobs.works(ctx, n, uint64(i)) }})
	}
	return list
}

// TestNothingIsLostByABrokerThatIsTortured kills a broker at random instants while segments roll,
// retention and compaction run, messages wait for their time, workers settle and groups commit;
// then every client's notes must agree. make torture runs it for many lives.
func TestNothingIsLostByABrokerThatIsTortured(t *testing.T) {
	lives, seed := setting(t, livesVariable, livesByDefault), setting(t, seedVariable, 1)
	u := &torture{log: newWitness(logTopic, 2), short: newWitness(shortTopic, 1)}
	u.jobs = jobs{seed: uint64(seed), list: map[string]*job{}}
	u.table = table{acked: map[string]int{}, most: map[string]int{}}
	u.group.seen = map[place]int{}
	u.n = startNode(t, "", "--topic.segment_bytes", "64KiB", "--topic.max_message_bytes", "16KiB")
	u.n.create(logTopic, protocol.Setting{ID: protocol.SettingPartitions, Value: 2})
	u.n.create(shortTopic, protocol.Setting{ID: protocol.SettingRetentionBytes, Value: 256 << 10})
	u.n.create(tableTopic, protocol.Setting{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)})
	u.n.create(topic)

	began := time.Now()
	var stages [2]sync.WaitGroup
	var contexts [2]context.Context
	var stops [2]context.CancelFunc
	for i := range stages {
		contexts[i], stops[i] = context.WithCancel(context.Background())
		defer stops[i]()
	}
	for i, one := range u.torturers() {
		stages[one.stage].Go(func() {
			if err := one.run(contexts[one.stage]); err != nil {
				t.Errorf("client %d ends: %v", i, err)
			}
		})
	}
	u.live(t, lives, rand.New(rand.NewPCG(uint64(seed), 0)))
	stops[0]()
	stages[0].Wait()
	u.judge(t, stops[1], &stages[1])
	require.False(t, t.Failed())
	u.receipt(t, lives, seed, time.Since(began))
}

// live kills the broker again and again.
func (u *torture) live(t *testing.T, lives int, r *rand.Rand) {
	for life := range lives {
		if life%16 == 0 { // the other lives may end before any client is back
			require.True(t, eventually(u.usesLoop), "no publish loop serves the producers")
		}
		pass(time.Duration(r.IntN(400)) * time.Millisecond)
		u.n.kill()
		began := time.Now()
		u.n.live("")
		u.longestStart = max(u.longestStart, time.Since(began))
	}
}

// usesLoop reports whether the broker has acknowledged runs from a publish loop, on the platform that has one.
func (u *torture) usesLoop() bool {
	var stats protocol.Stats
	payload, err := u.n.ask(protocol.OpStats, "", nil)
	return runtime.GOOS != "linux" || err == nil && stats.Decode(payload) == nil && stats.Get("loop_runs") >= 10
}

// judge compares what everybody noted.
func (u *torture) judge(t *testing.T, stop context.CancelFunc, rest *sync.WaitGroup) {
	t.Helper()
	u.jobs.judge(t, u.n) // its workers go on meanwhile
	want := u.log.ends()
	require.True(t, eventually(func() bool { return u.log.reached(1, want) }), "the follower does not come to the end")
	require.True(t, eventually(func() bool { return u.group.covers(want) }), "the group does not come to the end")
	stop()
	rest.Wait()

	for _, w := range []*witness{u.log, u.short} {
		for _, r := range u.n.stream(w.topic) {
			w.read("afterwards", r)
		}
		w.log.Whole = []string{"afterwards"}
	}
	u.log.log.Whole = append(u.log.log.Whole, "follower")
	require.Empty(t, u.log.log.Check())
	require.Greater(t, u.log.acked(), 0)

	c := u.n.open()
	ends, err := c.Offsets(context.Background(), shortTopic, protocol.Start)
	require.NoError(t, err)
	u.short.log.Kept = func(_ uint32, offset uint64) bool { return offset >= ends[0].Start }
	require.Empty(t, u.short.log.Check())

	u.table.judge(t, u.n)
}

// place is an offset of a partition.
type place struct {
	partition uint32
	offset    uint64
}

// coverage is what members of a group processed.
type coverage struct {
	mu   sync.Mutex
	seen map[place]int // guarded by mu
}

// reads is a member until ctx ends.
func (g *coverage) reads(ctx context.Context, n *node) error {
	c, err := connect(ctx, n)
	if err != nil {
		return nil
	}
	members, err := c.JoinGroup(readers, []string{logTopic}, client.InitialPosition(protocol.Start))
	if err != nil {
		return err
	}
	for b, err := range members.Batches(ctx) {
		if err != nil {
			if ctx.Err() != nil {
				break
			}
			return err
		}
		g.mu.Lock()
		for r := range b.Records() {
			g.seen[place{b.Partition(), r.Offset}]++
		}
		g.mu.Unlock()
	}
	return c.Close()
}

// covers tells whether every offset up to those given was processed.
func (g *coverage) covers(last map[uint32]uint64) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for partition, end := range last {
		for offset := range end + 1 {
			if g.seen[place{partition, offset}] == 0 {
				return false
			}
		}
	}
	return true
}

// setting reads a number from the environment.
func setting(t *testing.T, name string, otherwise int) int {
	text := os.Getenv(name)
	if text == "" {
		return otherwise
	}
	n, err := strconv.Atoi(text)
	require.NoError(t, err, name)
	return n
}

// receipt writes what was done, whatever it was.
func (u *torture) receipt(t *testing.T, lives, seed int, took time.Duration) {
	t.Logf("%d lives in %v, longest start %v, %d messages acknowledged in the log", lives, took, u.longestStart, u.log.acked())
	name := os.Getenv(receiptVariable)
	if name == "" {
		return
	}
	binary, err := os.Open(program(t))
	require.NoError(t, err)
	defer binary.Close()
	sum := sha256.New()
	_, err = io.Copy(sum, binary)
	require.NoError(t, err)
	outcomes := map[history.Outcome]int{}
	for _, p := range u.log.log.Publishes {
		outcomes[p.Outcome]++
	}
	line, err := json.Marshal(map[string]any{
		"test": t.Name(), "time": time.Now().UTC().Format(time.RFC3339), "seed": seed, "lives": lives, "seconds": took.Seconds(),
		"binary_sha256": fmt.Sprintf("%x", sum.Sum(nil)), "longest_start_ms": u.longestStart.Milliseconds(),
		"log_acked": outcomes[history.Acked], "log_unknown": outcomes[history.Unknown], "log_refused": outcomes[history.Refused],
		"log_reads": len(u.log.log.Reads), "ends": len(u.log.log.Ends), "jobs": len(u.jobs.list), "short_acked": u.short.acked(), "violations": 0,
	})
	require.NoError(t, err)
	f, err := os.OpenFile(name, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	require.NoError(t, err)
	_, err = f.Write(append(line, '\n'))
	require.NoError(t, err)
	require.NoError(t, f.Close())
}

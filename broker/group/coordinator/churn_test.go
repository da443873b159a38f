package coordinator

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// pauses is how long partitions had no owner at work, by what made them move.
type pauses struct {
	mu      sync.Mutex
	since   map[string]time.Time
	killed  map[string]bool
	planned []time.Duration
	kills   []time.Duration
	owned   int
}

func (p *pauses) stop(key string, killed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.since[key], p.killed[key] = time.Now(), killed
}

func (p *pauses) start(key string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.owned++
	at, moved := p.since[key]
	if !moved {
		return
	}
	delete(p.since, key)
	if p.killed[key] {
		p.kills = append(p.kills, time.Since(at))
	} else {
		p.planned = append(p.planned, time.Since(at))
	}
}

func quantile(list []time.Duration, q float64) float64 {
	if len(list) == 0 {
		return 0
	}
	slices.Sort(list)
	return float64(list[int(q*float64(len(list)-1))].Milliseconds())
}

// churner is a member that lives until it is told to leave or is killed.
type churner struct {
	k    *Membership
	id   uint64
	p    *pauses
	mu   sync.Mutex
	owns map[string]bool
	gone bool // what is still told concerns nobody
	give chan []protocol.GroupHeld
}

func (m *churner) push(g *protocol.GroupPush) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.gone {
		return
	}
	for _, l := range g.Lost {
		for _, it := range l.Items {
			if key := fmt.Sprint(l.Topic, it.Partition); m.owns[key] {
				delete(m.owns, key)
				m.p.stop(key, false)
			}
		}
	}
	if len(g.Revoke) > 0 {
		m.give <- g.Revoke
	}
	for _, a := range g.Assign {
		for _, it := range a.Items {
			key := fmt.Sprint(a.Topic, it.Partition)
			m.owns[key] = true
			m.p.start(key)
		}
	}
}

// run releases what is to be given up, until give is closed.
func (m *churner) run() {
	for list := range m.give {
		m.drop(list)
		_ = m.k.Released(&protocol.GroupReleased{Member: m.id, Items: list}) // it may be over
	}
}

func (m *churner) drop(list []protocol.GroupHeld) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, l := range list {
		for _, it := range l.Items {
			key := fmt.Sprint(l.Topic, it.Partition)
			delete(m.owns, key)
			m.p.stop(key, false)
		}
	}
}

// stopAll ends what it owns, as a member that leaves does, or one that is killed.
func (m *churner) stopAll(killed bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for key := range m.owns {
		m.p.stop(key, killed)
	}
	clear(m.owns)
	m.gone = true
}

// BenchmarkChurn is a group of 20 members of 64 partitions in which one joins, leaves or is
// killed every 200 ms, on a real disk: how long partitions that moved had nobody at work.
func BenchmarkChurn(b *testing.B) {
	disk, err := vfs.OS(b.TempDir())
	require.NoError(b, err)
	opened, err := broker.Open(broker.Options{FS: disk, Now: func() int64 { return time.Now().UnixNano() }})
	require.NoError(b, err)
	groups := New(opened, nil)
	_, err = opened.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 64}})
	require.NoError(b, err)
	p := &pauses{since: make(map[string]time.Time), killed: make(map[string]bool)}
	var running sync.WaitGroup
	var members []*churner
	next := uint64(0)
	join := func() {
		next++
		m := &churner{id: next, p: p, owns: make(map[string]bool), give: make(chan []protocol.GroupHeld, 100)}
		var err error
		m.k, _, err = groups.Join("g", &protocol.GroupJoin{Member: m.id, Topics: []string{"t"}}, MemberOptions{Push: m.push, End: func(*protocol.Error) {}})
		require.NoError(b, err)
		running.Go(m.run)
		members = append(members, m)
	}
	for range 20 {
		join()
	}
	rng := rand.New(rand.NewPCG(1, 1))
	tick := time.NewTicker(200 * time.Millisecond)
	defer tick.Stop()
	b.ResetTimer()
	for range b.N {
		<-tick.C
		for _, m := range members {
			require.NoError(b, m.k.Heartbeat(&protocol.GroupHeartbeat{Member: m.id}))
		}
		i := rng.IntN(len(members))
		m := members[i]
		switch n := rng.IntN(4); {
		case n < 2 && len(members) < 25 || len(members) < 15:
			join()
			continue
		case n == 3:
			m.k.Close()
			m.stopAll(true)
		default:
			m.stopAll(false)
			require.NoError(b, m.k.Leave())
		}
		close(m.give)
		members = slices.Delete(members, i, i+1)
	}
	b.StopTimer()
	p.mu.Lock()
	b.ReportMetric(quantile(p.planned, 0.5), "ms-p50")
	b.ReportMetric(quantile(p.planned, 0.99), "ms-p99")
	b.ReportMetric(quantile(p.kills, 0.99), "ms-p99-killed")
	b.ReportMetric(float64(len(p.planned)+len(p.kills))/float64(b.N), "moves/op")
	p.mu.Unlock()
	for _, m := range members {
		m.stopAll(false)
		require.NoError(b, m.k.Leave())
		close(m.give)
	}
	running.Wait()
	groups.Close()
	require.NoError(b, opened.Close())
	require.NoError(b, disk.Close())
}

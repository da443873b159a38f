package overload

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// groupTopics is the number of topics over which the groups are spread.
const groupTopics = 100

// members are those of all groups. Each has a connection of its own. A group reads one partition, and every tenth has a
// second member, which would get that partition if the first came back too late.
type members struct {
	life    context.Context
	running sync.WaitGroup
	groups  int
	count   int

	assigned    atomic.Int64
	interrupted atomic.Int64 // partitions that were revoked or lost, and errors
}

// grow adds groups, a hundred at a time, until there are size of them.
func (m *members) grow(b *testing.B, clients []*client.Client, size int) {
	for m.groups < size {
		first := m.groups
		m.groups += 100
		for group := first; group < m.groups; group++ {
			m.join(b, clients, group)
		}
		system.Await(b, "assignments", func() bool { return m.assigned.Load() >= int64(m.groups) })
		for group := first; group < m.groups; group += 10 {
			m.join(b, clients, group)
		}
	}
}

func (m *members) join(b *testing.B, clients []*client.Client, group int) {
	interrupt := func(string, []uint32) { m.interrupted.Add(1) }
	hooks := client.GroupHooks{Assigned: func(string, []uint32) { m.assigned.Add(1) }, Revoking: interrupt, Lost: interrupt}
	topic := fmt.Sprint("topic", group%groupTopics)
	g, err := clients[m.count%len(clients)].JoinGroup(fmt.Sprint("group", group), []string{topic}, client.WithGroupHooks(hooks))
	require.NoError(b, err)
	m.count++
	m.running.Go(func() {
		for range g.Batches(m.life) {
			m.interrupted.Add(1) // nothing is published, so it is an error
		}
	})
}

// BenchmarkScaleGroups reports what idle groups cost the coordinator's node, and what a join and a
// description cost all nodes. In a cluster it then kills the coordinator, and counts the members that notice.
func BenchmarkScaleGroups(b *testing.B) {
	for _, size := range sizes {
		b.Run(fmt.Sprint("groups=", size), func(b *testing.B) {
			eachLayout(b, func(b *testing.B, nodes brokers) { measureGroups(b, nodes, size) })
		})
	}
}

func measureGroups(b *testing.B, nodes brokers, size int) {
	const measured = 500
	var clients []*client.Client
	for i := range nodes {
		clients = append(clients, nodes.client(b, i))
	}
	for _, topic := range names("topic", 0, groupTopics) {
		_, err := clients[0].CreateTopic(b.Context(), topic, protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 1}}, false)
		require.NoError(b, err)
	}
	life, stop := context.WithCancel(b.Context())
	m := &members{life: life}
	defer func() {
		for _, n := range nodes { // first, so that the members need not leave
			n.Kill()
		}
		stop()
		m.running.Wait()
	}()
	m.grow(b, clients, size-measured)
	joins := nodes.cost(b, "join", func() { m.grow(b, clients, size) })
	b.ReportMetric(float64(joins.Microseconds())/measured, "cpu-µs/join")

	descriptions := nodes.cost(b, "describe", func() {
		for _, name := range names("group", 0, measured) {
			info, err := clients[0].DescribeGroup(b.Context(), name)
			require.NoError(b, err)
			require.NotEmpty(b, info.Partitions)
		}
	})
	b.ReportMetric(float64(descriptions.Microseconds())/measured, "cpu-µs/describe")

	at := nodes.coordinator(b)
	b.ReportMetric(nodes[at:at+1].idlePercent(b), "idle-%core")
	b.ReportMetric(float64(m.interrupted.Swap(0)), "interrupted-while-idle") // above 0, the machine is too busy to measure
	if len(nodes) > 1 {
		measureFailover(b, nodes, at, m)
	}
}

func measureFailover(b *testing.B, nodes brokers, coordinator int, m *members) {
	const session = 6 * time.Second
	others := slices.Delete(slices.Clone(nodes), coordinator, coordinator+1)
	observers := []*client.Client{others[:1].client(b, 0), others[1:].client(b, 0)}
	allRestored := func(c *client.Client) bool {
		stats, err := c.Stats(b.Context())
		return err == nil && slices.Contains(stats.Items, protocol.Stat{Name: "groups", Value: uint64(m.groups)})
	}
	began := time.Now()
	cost := others.cost(b, "failover", func() {
		nodes[coordinator].Kill()
		system.Await(b, "the groups", func() bool {
			time.Sleep(250 * time.Millisecond)
			return slices.ContainsFunc(observers, allRestored)
		})
	})
	b.ReportMetric(time.Since(began).Seconds(), "s/failover")
	b.ReportMetric(cost.Seconds(), "cpu-s/failover")
	time.Sleep(2 * session) // a member that has not returned expires
	stable, present := 0, 0
	for g, err := range observers[0].Groups(b.Context()) {
		require.NoError(b, err)
		present += int(g.Members)
		if g.Phase == protocol.GroupStable {
			stable++
		}
	}
	b.ReportMetric(float64(stable), "groups-stable")
	b.ReportMetric(float64(m.count-present), "members-missing")
	b.ReportMetric(float64(m.interrupted.Load()), "members-interrupted")
}

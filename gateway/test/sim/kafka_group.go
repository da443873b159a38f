package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	rules "github.com/millrace-mq/millrace/gateway/test/sim/model"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// consumerGroup is members that come and go, and commit what they have read. The workload's mu guards its fields.
type consumerGroup struct {
	*kafkaWorkload
	groupID  string
	protocol string // of its members: an assignor of the classic protocol, "consumer" or "mixed"
	history  rules.Group
	departed []departure
}

// departure is the identity that a member had when it ended, and a partition that it owned.
type departure struct {
	at         time.Duration
	id         string
	generation int32
	partition  uint32
}

// groupMember is one process.
type groupMember struct {
	*kafkaClient
	group *consumerGroup
	owned map[uint32]*rules.Ownership // guarded by the workload's mu
}

func (w *kafkaWorkload) startGroup(id, protocol string) {
	g := &consumerGroup{kafkaWorkload: w, groupID: id, protocol: protocol}
	w.groups = append(w.groups, g)
	for slot := range workload.Pick(w.Choices, "kafka."+id+"_members", 85, 1, 2, 2, 3) {
		name := fmt.Sprint(id, "-", slot)
		w.Go(func(ctx context.Context) {
			for rng := w.Rand(name); workload.Sleep(ctx, workload.Between(rng, 0, 2*time.Second)); {
				g.runMember(name, rng)
			}
		})
	}
	w.Repeat(id+" offsets", 700*time.Millisecond, func(ctx context.Context, rng *rand.Rand) {
		g.commitAsDeparted(ctx, rng)
		_, _ = g.fetchOffsets(ctx) // only an answer is judged
	})
}

// customAssignor has a name that the broker does not know, so a member runs it.
type customAssignor struct{ kgo.GroupBalancer }

// ProtocolName implements kgo.GroupBalancer.
func (customAssignor) ProtocolName() string { return "custom" }

// protocolOptions chooses the protocol and the assignor of a member.
func (g *consumerGroup) protocolOptions(rng *rand.Rand) []kgo.Opt {
	kind := g.protocol
	if kind == "mixed" {
		kind = workload.OneOf(rng, "cooperative", "consumer")
	}
	g.Reach("group protocol " + kind)
	return []kgo.Opt{balanceWith(kind)}
}

// balanceWith returns the option for the consumer protocol, or for an assignor of the classic one.
func balanceWith(kind string) kgo.Opt {
	if kind == "consumer" {
		return kgo.ServerSideBalancer()
	}
	assignors := map[string]kgo.GroupBalancer{"range": kgo.RangeBalancer(), "roundrobin": kgo.RoundRobinBalancer(),
		"sticky": kgo.StickyBalancer(), "cooperative": kgo.CooperativeStickyBalancer(), "custom": customAssignor{kgo.RangeBalancer()}}
	return kgo.Balancers(assignors[kind])
}

// runMember runs a process until it leaves, is killed, or the run ends.
func (g *consumerGroup) runMember(name string, rng *rand.Rand) {
	m := &groupMember{group: g, owned: map[uint32]*rules.Ownership{}}
	h := g.gateways.newClient(name)
	defer h.exit()
	options := slices.Concat(g.fetchOptions(), g.protocolOptions(rng), []kgo.Opt{
		kgo.ConsumerGroup(g.groupID),
		kgo.ConsumeTopics(g.name),
		kgo.DisableAutoCommit(),
		kgo.BlockRebalanceOnPoll(),
		kgo.SessionTimeout(6 * time.Second),
		kgo.RebalanceTimeout(10 * time.Second),
		kgo.HeartbeatInterval(time.Second),
		kgo.OnPartitionsAssigned(func(_ context.Context, _ *kgo.Client, topics map[string][]int32) { m.gain(h, topics[g.name]) }),
		kgo.OnPartitionsRevoked(func(_ context.Context, _ *kgo.Client, topics map[string][]int32) { m.lose(h, topics[g.name]) }),
		kgo.OnPartitionsLost(func(_ context.Context, _ *kgo.Client, topics map[string][]int32) { m.lose(h, topics[g.name]) }),
	})
	if g.On("kafka.static_members", 20) {
		options = append(options, kgo.InstanceID(name))
	}
	m.kafkaClient = g.gateways.newKafkaClient(h, options...)

	end := g.Now() + workload.Between(rng, time.Second, 12*time.Second)
	staysForever := !g.On("kafka.restart_members", 90)
	for staysForever || g.Now() < end || !g.Loaded() {
		m.consume(rng)
		if !workload.Sleep(m.alive, workload.Between(rng, 0, 300*time.Millisecond)) {
			return
		}
	}
	m.depart(rng.IntN(2) == 0 && g.On("kafka.kill_members", 50))
}

func (m *groupMember) gain(h *host, partitions []int32) {
	g := m.group
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, p := range partitions {
		h.note("is assigned partition %d", p)
		o := &rules.Ownership{Member: h.number, Partition: uint32(p), Start: g.Now(), End: model.Never}
		m.owned[o.Partition] = o
		g.history.Ownerships = append(g.history.Ownerships, o)
	}
}

func (m *groupMember) lose(h *host, partitions []int32) {
	g := m.group
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, p := range partitions {
		if o := m.owned[uint32(p)]; o != nil {
			h.note("gives up partition %d", p)
			o.End = g.Now()
			delete(m.owned, o.Partition)
		}
	}
}

// consume reads some records, and mostly commits. The client does not rebalance meanwhile.
func (m *groupMember) consume(rng *rand.Rand) {
	g := m.group
	ctx, cancel := context.WithTimeout(m.alive, time.Second)
	defer cancel()
	defer m.AllowRebalance()
	records := g.poll(ctx, m.kafkaClient, 1+rng.IntN(20))
	g.mu.Lock()
	for _, r := range records {
		m.note("reads %d@%d", r.Partition, r.Offset)
		o := m.owned[uint32(r.Partition)]
		if o != nil { // it is nil if the partition was lost during the poll
			o.Read = append(o.Read, rules.Reading{Record: g.recordOf(r), At: g.Now()})
		}
	}
	g.mu.Unlock()
	if rng.IntN(4) > 0 {
		m.commit()
	}
}

// commit commits the positions that were not confirmed yet.
func (m *groupMember) commit() {
	g := m.group
	offsets, commits := map[int32]kgo.EpochOffset{}, map[int32]*rules.Commit{}
	g.mu.Lock()
	for _, o := range m.owned {
		if next, uncommitted := o.Uncommitted(); uncommitted {
			c := &rules.Commit{Call: model.Call{Start: g.Now(), End: model.Never}, Offset: next}
			o.Commits = append(o.Commits, c)
			offsets[int32(o.Partition)], commits[int32(o.Partition)] = kgo.EpochOffset{Epoch: -1, Offset: int64(next)}, c
		}
	}
	g.mu.Unlock()
	if len(offsets) == 0 {
		return
	}
	answered := func(_ *kgo.Client, _ *kmsg.OffsetCommitRequest, response *kmsg.OffsetCommitResponse, err error) {
		if err != nil {
			m.note("commits %v, error %v", offsets, err)
			return
		}
		g.mu.Lock()
		defer g.mu.Unlock()
		for _, t := range response.Topics {
			for _, p := range t.Partitions {
				// After a refusal, the outcome stays unknown: the client may have sent the request before.
				c := commits[p.Partition]
				m.note("commits %d@%d, error %v", p.Partition, c.Offset, kerr.ErrorForCode(p.ErrorCode))
				if p.ErrorCode == 0 {
					c.End, c.Outcome = g.Now(), model.Done
				}
			}
		}
	}
	m.CommitOffsetsSync(m.alive, map[string]map[int32]kgo.EpochOffset{g.name: offsets}, answered)
}

// depart ends the member.
func (m *groupMember) depart(killed bool) {
	g := m.group
	id, generation := m.GroupMetadata()
	var partitions []int32
	g.mu.Lock()
	for partition := range m.owned {
		partitions = append(partitions, int32(partition))
	}
	g.mu.Unlock()
	if killed {
		g.Reach("member killed")
		m.kill()
	} else {
		m.note("leaves, error %v", m.LeaveGroupContext(m.alive))
		m.exit()
	}
	m.lose(m.host, partitions)
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, p := range partitions {
		g.departed = append(g.departed, departure{g.Now(), id, generation, uint32(p)})
	}
}

// commitAsDeparted sends what a member sends that was suspended for long: a commit of a partition that another member
// has taken over. The model does not know it, so it must have no effect.
func (g *consumerGroup) commitAsDeparted(ctx context.Context, rng *rand.Rand) {
	g.mu.Lock()
	replaced := slices.DeleteFunc(slices.Clone(g.departed), func(d departure) bool {
		return d.id == "" || !g.history.CommittedByOwnerSince(d.partition, d.at)
	})
	g.mu.Unlock()
	if len(replaced) == 0 || !g.On("kafka.stale_commits", 85) {
		return
	}
	d := workload.OneOf(rng, replaced...)
	partition := kmsg.NewOffsetCommitRequestTopicPartition()
	partition.Partition, partition.Offset = int32(d.partition), 0
	request := kmsg.NewPtrOffsetCommitRequest()
	request.Group, request.MemberID, request.Generation = g.groupID, d.id, d.generation
	request.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: g.name, TopicID: g.id, Partitions: []kmsg.OffsetCommitRequestTopicPartition{partition}}}
	response, err := request.RequestWith(ctx, g.inspector)
	if err == nil {
		err = kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode)
		g.Reach("stale commit")
	}
	g.inspector.note("commits %d@0 as the member of %s that ended at %v, error %v", d.partition, g.groupID, d.at, err)
}

// fetchOffsets asks for the committed offsets through a gateway. A partition without one has 0.
func (g *consumerGroup) fetchOffsets(ctx context.Context) (map[uint32]uint64, error) {
	start := g.Now()
	offsets, err := g.inspector.groupOffsets(ctx, g.groupID, g.name, g.partitions, false)
	if err == nil {
		g.observe(g.inspector.name, start, offsets)
	}
	return offsets, err
}

// groupOffsets sends OffsetFetch, and leaves out the partitions that have an error.
func (c *kafkaClient) groupOffsets(ctx context.Context, group, name string, partitions int, stable bool) (map[uint32]uint64, error) {
	topic := kmsg.OffsetFetchRequestTopic{Topic: name}
	for p := range int32(partitions) {
		topic.Partitions = append(topic.Partitions, p)
	}
	request := kmsg.NewPtrOffsetFetchRequest()
	request.Group, request.Topics, request.RequireStable = group, []kmsg.OffsetFetchRequestTopic{topic}, stable
	response, err := request.RequestWith(ctx, c)
	if err == nil {
		err = kerr.ErrorForCode(response.ErrorCode)
	}
	if err != nil {
		return nil, err
	}
	offsets := map[uint32]uint64{}
	for _, t := range response.Topics {
		for _, p := range t.Partitions {
			if p.ErrorCode == 0 {
				offsets[uint32(p.Partition)] = uint64(max(p.Offset, 0))
			}
		}
	}
	return offsets, nil
}

// nativeOffsets is fetchOffsets for the native client.
func (g *consumerGroup) nativeOffsets(ctx context.Context) (map[uint32]uint64, error) {
	var partitions []uint32
	for p := range uint32(g.partitions) {
		partitions = append(partitions, p)
	}
	start := g.Now()
	committed, err := g.native.Committed(ctx, g.groupID, g.name, partitions...)
	if err != nil {
		return nil, err
	}
	offsets := map[uint32]uint64{}
	for _, c := range committed {
		offsets[c.Partition] = c.Committed
		if c.Committed == protocol.NoStop {
			offsets[c.Partition] = 0
		}
	}
	g.observe(g.native.Name, start, offsets)
	return offsets, nil
}

func (g *consumerGroup) observe(actor string, start time.Duration, offsets map[uint32]uint64) {
	g.Note(actor, "sees the offsets %v of %s", offsets, g.groupID)
	g.mu.Lock()
	defer g.mu.Unlock()
	for partition, offset := range offsets {
		g.history.Observations = append(g.history.Observations,
			rules.Observation{Address: model.Address{Partition: partition, Offset: offset}, Start: start, End: g.Now()})
	}
}

// requireCommitted returns an error unless both interfaces show the group at the ends of the partitions.
func (g *consumerGroup) requireCommitted(ctx context.Context, ends map[uint32]uint64) error {
	for _, ask := range []func(context.Context) (map[uint32]uint64, error){g.nativeOffsets, g.fetchOffsets} {
		offsets, err := ask(ctx)
		if err != nil {
			return err
		}
		for partition, end := range ends {
			if offsets[partition] != end {
				return fmt.Errorf("group %s has committed %v of %v", g.groupID, offsets, ends)
			}
		}
	}
	return nil
}

// commitBeyondTheEnd commits an offset that no partition reaches, for a group that reads nothing. Kafka clients must get
// that offset back, and native readers must still have every message before them.
func (w *kafkaWorkload) commitBeyondTheEnd(ctx context.Context, rng *rand.Rand) {
	const group, beyond = "beyond", 1 << 40
	n := uint32(rng.IntN(w.partitions))
	partition := kmsg.NewOffsetCommitRequestTopicPartition()
	partition.Partition, partition.Offset = int32(n), beyond
	request := kmsg.NewPtrOffsetCommitRequest()
	request.Group = group
	request.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: w.name, TopicID: w.id, Partitions: []kmsg.OffsetCommitRequestTopicPartition{partition}}}
	response, err := request.RequestWith(ctx, w.inspector)
	if err == nil {
		err = kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode)
	}
	w.inspector.note("commits %d@%d for %s, error %v", n, beyond, group, err)
	if err == nil {
		offsets, _ := w.inspector.groupOffsets(ctx, group, w.name, w.partitions, false) // only an answer is judged
		if offset, answered := offsets[n]; answered {
			w.Reach("commit beyond the end")
			w.Require(offset == beyond, "group/beyond", "partition %d has the offset %d after a commit of %d", n, offset, beyond)
		}
	}
	committed, _ := w.native.Committed(ctx, group, w.name, n) // likewise
	for _, c := range committed {
		skipsNothing := c.Committed == 0 || c.Committed == protocol.NoStop
		w.Require(skipsNothing, "group/beyond", "a native reader of partition %d would start at %d", n, c.Committed)
	}
}

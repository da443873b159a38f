//go:build !skiplong

package kafka

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// Each step runs with the same random numbers against the gateway and against kfake, and returns what the client saw.
// A comment with "Listed" marks what a step avoids or hides because the manual's table of differences has it.
func TestRandomSequencesLookTheSameAsWithKfake(t *testing.T) {
	steps := []func(*side) string{(*side).produce, (*side).produce, (*side).fetch, (*side).listOffsets, (*side).reset, (*side).reset,
		(*side).commit, (*side).commit, (*side).offsets, (*side).offsets, (*side).deleteOffsets, (*side).deleteGroup, (*side).joinOrLeave,
		(*side).joinOrLeave, (*side).empty, (*side).describe, (*side).listGroups, (*side).createTopic, (*side).deleteTopic, (*side).growTopic, (*side).configure}
	seeds := uint64(4)
	if os.Getenv("TEST_SOAK") != "" {
		seeds = 100
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				fake, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.ListenFn(func(_, addr string) (net.Listener, error) { return memnet.Listen(addr) }))
				require.NoError(t, err)
				t.Cleanup(fake.Close)
				kafka, gateway := newSide(t, fake.ListenAddrs()[0], seed), newSide(t, start(t).gateways[0].addr, seed)
				kafka.fake = true
				random := rand.New(rand.NewPCG(seed, 0))
				for range 200 {
					step := pick(random, steps...)
					want := step(kafka)
					require.Equal(t, want, step(gateway))
					t.Log(want)
				}
			})
		})
	}
}

func pick[T any](r *rand.Rand, list ...T) T { return list[r.IntN(len(list))] }

// side is one of the two servers. Its groups are named after their assignors, and read the topics a and b.
type side struct {
	t       *testing.T
	addr    string
	fake    bool
	random  *rand.Rand
	socket  *socket
	admin   *kadm.Client
	members map[string]map[string]*kgo.Client // by group and instance
	sizes   map[string]int32                  // partitions by topic
	ends    map[partitionName]int64
}

func newSide(t *testing.T, addr string, seed uint64) *side {
	s := &side{t: t, addr: addr, random: rand.New(rand.NewPCG(seed, 1)), ends: map[partitionName]int64{}, sizes: map[string]int32{"a": 3, "b": 3},
		members: map[string]map[string]*kgo.Client{"range": {}, "roundrobin": {}, "own": {}}}
	nc, err := memnet.Dial(t.Context(), "tcp", addr)
	require.NoError(t, err)
	t.Cleanup(func() { nc.Close() })
	s.socket, s.admin = &socket{Conn: nc, t: t}, kadm.NewClient(s.client())
	s.socket.ask(&kmsg.ApiVersionsRequest{}) // a connection that begins with silence may be closed
	_, err = s.admin.CreateTopics(t.Context(), 3, 1, nil, "a", "b")
	require.NoError(t, err)
	return s
}

func (s *side) client(options ...kgo.Opt) *kgo.Client {
	c, err := kgo.NewClient(append(options, kgo.SeedBrokers(s.addr), kgo.Dialer(memnet.Dial), kgo.MaxVersions(kversion.V3_0_0()))...)
	require.NoError(s.t, err)
	s.t.Cleanup(c.Close)
	return c
}

func (s *side) group() string { return pick(s.random, "range", "roundrobin", "own") }

// partition may not exist.
func (s *side) partition() partitionName {
	return partitionName{pick(s.random, "a", "a", "b", "c"), pick[int32](s.random, 0, 0, 1, 1, 2, 3)}
}

func (s *side) exists(p partitionName) bool { return p.partition < s.sizes[p.topic] }

// unused reports whether a group has neither members nor offsets. Listed: whether such a group exists.
func (s *side) unused(group string) bool {
	list, _ := s.committed(group)
	return len(list)+len(s.members[group]) == 0
}

func codeName(code int16) string { return errorName(kerr.ErrorForCode(code)) }

func errorName(err error) string {
	if e, ok := errors.AsType[*kerr.Error](err); ok {
		return e.Message
	}
	return fmt.Sprint(err)
}

func (s *side) produce() string {
	p, b, n := s.partition(), batchWith(), 1+s.random.Int32N(3)
	text := func() []byte { return pick(s.random, nil, []byte{}, []byte("x"), []byte{0xFF, 0}) }
	for i := range n {
		r := kmsg.Record{OffsetDelta: i, Key: text(), Value: text()}
		for range s.random.IntN(3) {
			r.Headers = append(r.Headers, kmsg.Header{Key: pick(s.random, "h", "i"), Value: text()})
		}
		b.add(r)
	}
	b.NumRecords, b.LastOffsetDelta, b.PartitionLeaderEpoch = n, n-1, -1
	b.FirstTimestamp = stepTime + s.ends[p]
	b.MaxTimestamp = b.FirstTimestamp
	q := b.request()
	q.Topics[0].Topic, q.Topics[0].Partitions[0].Partition = p.topic, p.partition
	r := s.socket.ask(q).(*kmsg.ProduceResponse).Topics[0].Partitions[0]
	if r.ErrorCode == 0 {
		s.ends[p] = r.BaseOffset + int64(n)
	}
	return fmt.Sprintln("produce", p, codeName(r.ErrorCode), s.ends[p])
}

// stepTime is the timestamp of the first record: a minute before virtual time begins.
const stepTime = 946_684_740_000

func (s *side) fetch() string {
	p := s.partition()
	from := s.random.Int64N(s.ends[p] + 2)
	r := s.socket.ask(&kmsg.FetchRequest{Version: 6, ReplicaID: -1, MaxWaitMillis: 100, MinBytes: 1 << 16, MaxBytes: 1 << 20, Topics: []kmsg.FetchRequestTopic{{Topic: p.topic,
		Partitions: []kmsg.FetchRequestTopicPartition{{Partition: p.partition, FetchOffset: from, PartitionMaxBytes: 1 << 20}}}}}).(*kmsg.FetchResponse).Topics[0].Partitions[0]
	seen := fmt.Sprintln("fetch", p, from, codeName(r.ErrorCode))
	if r.ErrorCode != 0 {
		return seen
	}
	fetched, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{Offset: from}, &r, kgo.DefaultDecompressor(), nil)
	for _, k := range fetched.Records {
		seen += fmt.Sprintf("%d %d %#v %#v %d\n", k.Offset, k.Timestamp.UnixMilli(), k.Key, k.Value, len(k.Headers))
		for _, h := range k.Headers {
			seen += fmt.Sprintf("  %#v\n", h)
		}
	}
	return seen + fmt.Sprintln(fetched.Err, r.LogStartOffset, r.LastStableOffset, r.HighWatermark)
}

func (s *side) listOffsets() string {
	p, at := s.partition(), pick(s.random, -1, -2, stepTime+s.random.Int64N(8))
	r := s.socket.ask(&kmsg.ListOffsetsRequest{Version: 3, ReplicaID: -1, Topics: []kmsg.ListOffsetsRequestTopic{{Topic: p.topic,
		Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Partition: p.partition, Timestamp: at}}}}}).(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0]
	return fmt.Sprintln("list offsets", p, at, codeName(r.ErrorCode), r.Offset, r.Timestamp)
}

func (s *side) sendCommit(group, member string, generation int32, p partitionName) string {
	// Some offsets are beyond the end.
	at, metadata := s.random.Int64N(s.ends[p]+3), pick(s.random, "", "one", "zwölf")
	r := s.socket.ask(&kmsg.OffsetCommitRequest{Version: 5, Group: group, MemberID: member, Generation: generation, Topics: []kmsg.OffsetCommitRequestTopic{{Topic: p.topic,
		Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Partition: p.partition, Offset: at, Metadata: &metadata}}}}}).(*kmsg.OffsetCommitResponse)
	code := r.Topics[0].Partitions[0].ErrorCode
	if code != 0 && !s.exists(p) { // there may be two reasons to refuse it
		return fmt.Sprintln(group, p, "refused")
	}
	return fmt.Sprintln(group, p, at, metadata, codeName(code))
}

func (s *side) reset() string {
	group, p := s.group(), s.partition()
	reads := func(m kadm.DescribedGroupMember) bool { return slices.Contains(assigned(m), p) }
	if members := s.described(group).Members; group != "own" && len(members) > 0 && !slices.ContainsFunc(members, reads) {
		return "no reset" // Listed: a commit without membership in a topic that a running group does not read.
	}
	return "reset " + s.sendCommit(group, "", -1, p)
}

func (s *side) commit() string {
	group, p, age := s.group(), s.partition(), pick[int32](s.random, 0, 0, 0, 1)
	for _, m := range s.described(group).Members {
		// Listed: with a standard assignor, a commit of another member's partition, and the code for an old generation.
		if group == "own" || p.topic == "c" || slices.Contains(assigned(m), p) {
			id, generation := s.members[group][*m.InstanceID].GroupMetadata()
			seen := s.sendCommit(group, id, generation-age, p)
			if group != "own" {
				seen = strings.Replace(seen, kerr.RebalanceInProgress.Message, kerr.IllegalGeneration.Message, 1)
			}
			return fmt.Sprint("commit of age ", age, " ", seen)
		}
	}
	return "no member commits"
}

func (s *side) committed(group string) (list []string, code int16) {
	r := s.socket.ask(&kmsg.OffsetFetchRequest{Version: 4, Group: group}).(*kmsg.OffsetFetchResponse)
	for _, t := range r.Topics {
		for _, p := range t.Partitions {
			list = append(list, fmt.Sprintln(t.Topic, p.Partition, p.Offset, *p.Metadata, codeName(p.ErrorCode)))
		}
	}
	slices.Sort(list)
	if s.fake && r.ErrorCode == kerr.GroupIDNotFound.Code { // Kafka's coordinator answers with no offsets and no error
		return nil, 0
	}
	return list, r.ErrorCode
}

func (s *side) offsets() string {
	group := s.group()
	list, code := s.committed(group)
	return fmt.Sprintln("offsets", group, list, codeName(code))
}

func (s *side) deleteOffsets() string {
	group, p := s.group(), s.partition()
	if s.unused(group) || !s.exists(p) { // unlike Kafka, kfake does not check the partition
		return "no offset to delete"
	}
	set := kadm.TopicsSet{p.topic: {p.partition: {}}}
	if group != "own" && p.topic != "c" { // Listed: where a partition starts that alone has no offset.
		set.Add(p.topic, 0, 1, 2)
	}
	r, err := s.admin.DeleteOffsets(s.t.Context(), group, set)
	return fmt.Sprintln("delete offsets", group, p, errorName(err), errorName(r[p.topic][p.partition]))
}

func (s *side) deleteGroup() string {
	group := s.group()
	if s.unused(group) {
		return "no group to delete"
	}
	_, err := s.admin.DeleteGroup(s.t.Context(), group)
	return fmt.Sprintln("delete group", group, errorName(err))
}

// joinOrLeave uses static members, because the assignors sort those by name and others by their random IDs.
func (s *side) joinOrLeave() string {
	group, instance := s.group(), pick(s.random, "x", "y", "z")
	if s.members[group][instance] != nil {
		return s.remove(group, instance)
	}
	balancer := map[string]kgo.GroupBalancer{"range": kgo.RangeBalancer(), "roundrobin": kgo.RoundRobinBalancer(), "own": renamed{kgo.RangeBalancer()}}[group]
	s.members[group][instance] = s.client(kgo.ConsumerGroup(group), kgo.InstanceID(instance), kgo.Balancers(balancer), kgo.DisableAutoCommit(),
		kgo.ConsumeTopics(pick(s.random, []string{"a"}, []string{"a", "b"}, []string{"a", "b"})...))
	testenv.Sleep(10 * time.Second)
	return "join " + s.description(group)
}

func (s *side) empty() string { return s.remove(s.group(), "x", "y", "z") }

func (s *side) remove(group string, instances ...string) string {
	if s.unused(group) {
		return "nobody to remove"
	}
	for _, instance := range instances {
		if c := s.members[group][instance]; c != nil {
			c.Close()
			delete(s.members[group], instance)
		}
	}
	left, err := s.admin.LeaveGroup(s.t.Context(), kadm.LeaveGroup(group).InstanceIDs(instances...))
	seen := "remove"
	for _, instance := range instances {
		seen += fmt.Sprint(" ", instance, " ", errorName(errors.Join(err, left[instance].Err)))
	}
	testenv.Sleep(10 * time.Second)
	return seen + " " + s.description(group)
}

func (s *side) described(group string) kadm.DescribedGroup {
	all, err := s.admin.DescribeGroups(s.t.Context(), group)
	require.NoError(s.t, err)
	return all[group]
}

func assigned(m kadm.DescribedGroupMember) []partitionName {
	all := grants{}
	if a, ok := m.Assigned.AsConsumer(); ok {
		for _, t := range a.Topics {
			for _, n := range t.Partitions {
				all[partitionName{t.Topic, n}] = noEpoch
			}
		}
	}
	return all.sorted()
}

func (s *side) describe() string { return "describe " + s.description(s.group()) }

func (s *side) description(group string) string {
	g := s.described(group)
	if s.unused(group) {
		g.State = strings.Replace(g.State, "Dead", "Empty", 1)
	}
	seen := fmt.Sprintln(group, errorName(g.Err), g.State)
	for _, m := range g.Members {
		meta, _ := m.Join.AsConsumer()
		seen += fmt.Sprintln(g.ProtocolType, g.Protocol, *m.InstanceID, m.ClientID, meta.Topics, assigned(m))
	}
	return seen
}

func (s *side) listGroups() string {
	listed, err := s.admin.ListGroups(s.t.Context())
	seen := fmt.Sprintln("list groups", errorName(err))
	for _, g := range listed.Sorted() {
		if !s.unused(g.Group) {
			seen += fmt.Sprintln(g.Group, g.State)
		}
	}
	return seen
}

func (s *side) createTopic() string {
	n := 1 + s.random.Int32N(3)
	_, err := s.admin.CreateTopic(s.t.Context(), n, 1, nil, "c")
	if err == nil {
		s.sizes["c"] = n
	}
	return fmt.Sprintln("create topic", n, errorName(err))
}

func (s *side) deleteTopic() string {
	_, err := s.admin.DeleteTopic(s.t.Context(), "c")
	delete(s.sizes, "c")
	maps.DeleteFunc(s.ends, func(p partitionName, _ int64) bool { return p.topic == "c" })
	return fmt.Sprintln("delete topic", errorName(err))
}

func (s *side) growTopic() string {
	n := s.random.IntN(5)
	if int32(n) == s.sizes["c"] { // kfake accepts that, and Kafka does not
		n++
	}
	r, err := s.admin.UpdatePartitions(s.t.Context(), n, "c")
	if r["c"].Err == nil {
		s.sizes["c"] = int32(n)
	}
	return fmt.Sprintln("grow topic", n, errorName(err), errorName(r["c"].Err))
}

func (s *side) configure() string {
	topic, name, value := s.partition().topic, pick(s.random, "retention.ms", "retention.bytes"), pick(s.random, "-1", "864000000")
	altered, err := s.admin.AlterTopicConfigs(s.t.Context(), []kadm.AlterConfig{{Name: name, Value: &value}}, topic)
	require.NoError(s.t, err)
	described, err := s.admin.DescribeTopicConfigs(s.t.Context(), topic)
	require.NoError(s.t, err)
	seen := fmt.Sprintln("configure", topic, name, errorName(altered[0].Err), errorName(described[0].Err))
	for _, c := range described[0].Configs {
		if c.Key == name {
			seen += fmt.Sprintln(c.MaybeValue(), c.Source)
		}
	}
	return seen
}

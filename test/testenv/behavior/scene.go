package behavior

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/node"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

const (
	// patience is the virtual time after which a wait fails the test.
	patience = time.Minute
	// moment is enough virtual time for a request, a flush and a worker's reaction.
	moment = 300 * time.Millisecond
)

// counts are the counters of a queue.
type counts = protocol.QueueCounts

// scene is one run of a case: the brokers, the topic, and a log of the jobs that have started.
type scene struct {
	*testing.T
	layout
	in      Interface
	brokers brokers
	at      Endpoint
	admin   *client.Client
	// realTime is set if the brokers are processes. Anything may then be late.
	realTime bool

	mu   sync.Mutex
	runs []startedJob // guarded by mu
}

// startedJob is a job that a worker has started.
type startedJob struct {
	Job
	at time.Time
}

func newScene(t *testing.T, in Interface, l layout) *scene {
	s := &scene{T: t, layout: l, in: in}
	addrs := slices.Repeat([]string{anyPort}, l.nodes)
	serve := func(i int, n *node.Node) {
		if in.Serve != nil {
			listener, err := listen(&addrs[i])
			s.ok(err)
			in.Serve(n, listener)
		}
	}
	if l.nodes == 1 {
		s.brokers = startStandalone(t, serve)
	} else {
		s.brokers = startCluster(t, serve)
	}
	s.connect()
	if in.Serve != nil {
		s.at.Addrs = addrs
	}
	return s
}

// connect opens the Go client and creates the topic.
func (s *scene) connect() {
	s.at = s.brokers.endpoint()
	var err error
	s.admin, err = client.Open(s.Context(), strings.Join(s.at.Addrs, ","), client.Dialer(s.at.Dial))
	s.ok(err)
	s.Cleanup(func() { s.ok(s.admin.Close()) })
	_, err = s.admin.EnsureTopic(s.Context(), Topic, client.TopicPartitions(s.partitions))
	s.ok(err)
	s.brokers.spread(s.partitions)
}

func (s *scene) sleep(d time.Duration) {
	if s.realTime {
		time.Sleep(d)
	} else {
		testenv.Sleep(d)
	}
}

// ample returns a time within which something else must happen: d, or more in real time.
func (s *scene) ample(d time.Duration) time.Duration {
	if s.realTime {
		return d + 4*time.Second
	}
	return d
}

func (s *scene) ok(err error) {
	s.Helper()
	require.NoError(s, err)
}

func (s *scene) kill() { s.brokers.interrupt(true) }
func (s *scene) stop() { s.brokers.interrupt(false) }

// named returns the broker's name of a queue. The driver works on "q".
func (s *scene) named(queue string) string {
	if queue == "q" {
		return cmp.Or(s.in.Queue, queue)
	}
	return queue
}

func (s *scene) has(f Feature) bool { return !s.in.lacks(f) }

// queue creates a queue with settings of the form NAME=VALUE.
func (s *scene) queue(name string, settings ...string) {
	s.Helper()
	_, err := s.admin.CreateSubscription(s.Context(), Topic, s.spec(name, settings), false)
	s.ok(err)
}

// alterQueue changes settings of a queue.
func (s *scene) alterQueue(name string, settings ...string) {
	s.Helper()
	_, err := s.admin.AlterSubscription(s.Context(), Topic, s.spec(name, settings))
	s.ok(err)
}

func (s *scene) spec(name string, settings []string) protocol.SubscriptionSpec {
	s.Helper()
	spec := protocol.SubscriptionSpec{Name: s.named(name), From: protocol.Start}
	for _, text := range settings {
		key, value, _ := strings.Cut(text, "=")
		if key == "match" {
			spec.Match = value
			continue
		}
		parsed, err := manage.ParseSetting(protocol.QueueSettingByName(key), value)
		s.ok(err)
		spec.Settings = append(spec.Settings, parsed)
	}
	return spec
}

func (s *scene) describe(queue string) protocol.SubscriptionInfo {
	s.Helper()
	info, err := s.admin.DescribeSubscription(s.Context(), Topic, s.named(queue))
	s.ok(err)
	return info
}

// publish sends a message through the driver.
func (s *scene) publish(m Message) Receipt {
	s.Helper()
	r, err := s.in.Driver.Publish(s.Context(), s.at, m)
	s.ok(err)
	return r
}

// put stores values in one partition, modulo their number, with the Go client. They form one batch, which a consumer
// may get as one grant.
func (s *scene) put(partition int, lane client.Lane, values ...string) {
	s.Helper()
	p, err := s.admin.NewProducer(client.Linger(time.Second))
	s.ok(err)
	for _, v := range values {
		s.ok(p.Async(client.Message{Topic: Topic, Partition: client.Partition(uint32(partition % s.partitions)), Lane: lane, Value: []byte(v)}, nil))
	}
	s.ok(p.Close(s.Context()))
}

// fill stores the values from to to-1 in the partitions in turn, and returns them.
func (s *scene) fill(from, to int) (values []string) {
	s.Helper()
	for i := from; i < to; i++ {
		values = append(values, fmt.Sprint(i))
		s.put(i, client.Normal, fmt.Sprint(i))
	}
	return values
}

// stored reads all of a topic with the Go client.
func (s *scene) stored(topic string, options ...client.ReadOption) (records []*client.Record) {
	s.Helper()
	options = append(options, client.From(protocol.Start), client.Until(protocol.End))
	for r, err := range s.admin.Read(s.Context(), topic, options...) {
		s.ok(err)
		records = append(records, r.Clone())
	}
	return records
}

func valuesOf(records []*client.Record) (values []string) {
	for _, r := range records {
		values = append(values, string(r.Value))
	}
	return values
}

// eventually lets time pass until done returns true, and reports whether that happened.
func (s *scene) eventually(done func() bool) bool {
	deadline := time.Now().Add(patience)
	for pause := time.Millisecond; time.Now().Before(deadline); pause = min(2*pause, moment) {
		s.sleep(pause)
		if done() {
			return true
		}
	}
	return false
}

// awaitCounts waits until a queue has these counters. Accepted is their sum.
func (s *scene) awaitCounts(queue string, want counts) {
	s.Helper()
	s.awaitFiltered(queue, 0, want)
}

// awaitFiltered is awaitCounts for a queue that has filtered or skipped some messages.
func (s *scene) awaitFiltered(queue string, filtered uint64, want counts) {
	s.Helper()
	want.Accepted = want.Ready + want.Leased + want.Retrying + want.Acked + want.Dead + want.Expired + filtered
	var got counts
	arrived := func() bool {
		got = s.describe(queue).Counts
		return got == want
	}
	// A thousand single jobs can outlast one wait on a busy machine, so it is repeated while more are acked.
	for acked := uint64(0); !s.eventually(arrived) && got.Acked > acked && got.Acked < want.Acked; {
		acked = got.Acked
	}
	require.Equal(s, want, got, "counters of %s after the jobs %v", queue, s.jobs())
}

// awaitRuns waits until n jobs have started.
func (s *scene) awaitRuns(n int) {
	s.Helper()
	if !s.eventually(func() bool { return len(s.log()) >= n }) {
		s.Fatalf("%d jobs should have started, but there were only %v", n, s.jobs())
	}
}

func (s *scene) log() []startedJob {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.runs)
}

// jobs returns the log as VALUE#ATTEMPT.
func (s *scene) jobs() (jobs []string) {
	for _, r := range s.log() {
		jobs = append(jobs, r.String())
	}
	return jobs
}

func (r startedJob) String() string { return fmt.Sprint(r.Value, "#", r.Attempt) }

// ran checks the log, in any order.
func (s *scene) ran(jobs ...string) {
	s.Helper()
	require.ElementsMatch(s, jobs, s.jobs())
}

// startOf returns when a job, given as VALUE#ATTEMPT, first started.
func (s *scene) startOf(job string) time.Time {
	s.Helper()
	i := slices.Index(s.jobs(), job)
	require.NotEqual(s, -1, i, "%s is not among %v", job, s.jobs())
	return s.log()[i].at
}

// startedAfter checks that a job started d after a time: not earlier, and at most a moment later.
// In real time it checks only that the job was not early.
func (s *scene) startedAfter(job string, since time.Time, d time.Duration) {
	s.Helper()
	got := s.startOf(job).Sub(since)
	if s.realTime {
		require.True(s, d == 0 || got > d*2/3, "%s started after %s instead of %s", job, got, d) // since may have been noted late
		return
	}
	require.True(s, got >= d && got <= d+moment, "%s started after %s instead of %s", job, got, d)
}

// onTime checks that got is within a moment of want. In real time it may be later.
func (s *scene) onTime(want, got time.Time) {
	s.Helper()
	if !s.realTime || got.Before(want) {
		require.WithinDuration(s, want, got, moment)
	}
}

// soon checks that done returns true after a moment, or in real time, eventually.
func (s *scene) soon(what string, done func() bool) {
	s.Helper()
	s.sleep(moment)
	require.True(s, done() || s.realTime && s.eventually(done), "expected %s after the jobs %v", what, s.jobs())
}

// background runs f until the returned function is called or the test ends. That function returns f's error.
func (s *scene) background(f func(context.Context) error) (end func() error) {
	ctx, cancel := context.WithCancel(s.Context())
	result := make(chan error, 1)
	go func() { result <- f(ctx) }()
	end = sync.OnceValue(func() error { cancel(); return <-result })
	s.Cleanup(func() { s.ok(end()) })
	return end
}

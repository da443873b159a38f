package monitor

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// sample is a node at one time. It is immutable. Overviews are made from it, so that their cost does not depend on
// the number of topics.
type sample struct {
	node   nodeFacts
	health health.Report

	// of the partitions that this node leads, the most urgent first
	backlogs, deadLetters, lags []ranked

	misspellings []misspelling
	certificates []adminwire.HealthProblem // that expire soon
	schedules    []string                  // the topics that have blocked ones

	at     int64               // by Broker.Steady
	uses   map[uint64]topicUse // by ID, of the topics without a queue
	unread []unreadTopic       // the fullest first
}

type nodeFacts struct {
	Usage                             activity.Usage
	Topics, Partitions, WithoutLeader uint64
}

// current returns the latest sample. If Run has taken none yet, it takes the first.
func (m *Monitor) current() *sample {
	if s := m.lastSample(); s != nil {
		return s
	}
	m.sampling <- struct{}{}
	defer func() { <-m.sampling }()
	if m.lastSample() == nil {
		m.sample(false)
	}
	return m.lastSample()
}

// lastSample returns nil before the first sample.
func (m *Monitor) lastSample() *sample {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.latest
}

// sample measures this node and the partitions that it leads, and ranks their queues and groups by urgency. A scheduled
// sample at a multiple of activity.Step is also added to the histories. m.sampling is held.
func (m *Monitor) sample(scheduled bool) {
	now := time.Unix(0, m.options.Broker.Now()).UTC()
	at := now.Round(activity.Interval)
	recorded := scheduled && at.Equal(at.Truncate(activity.Step))
	s, counters := &sample{health: m.options.Health(), certificates: m.expiringCertificates()}, m.readNode()
	s.schedules = m.localBlockedSchedules()
	s.node, s.at, s.uses = counters.facts(&m.counters, now), counters.at, map[uint64]topicUse{}

	t := topicSampler{sample: s, queues: map[uint32]queueSum{}, groups: map[string]bool{}, now: counters.at,
		before: m.lastProgress(), progress: newProgressTable()}
	if last := m.lastSample(); last != nil {
		t.usesBefore = last.uses
	}
	// Sample each topic.
	var unreadTopics, queuedTopics []string
	for _, topic := range m.options.Broker.Topics() {
		unavailable := 0
		for _, p := range topic.Partitions() {
			if m.leaderOf(topic, p) == 0 {
				unavailable++
			}
		}
		if m.options.Cluster != nil {
			s.node.WithoutLeader += uint64(unavailable)
		}
		t.read(topic)
		t.rankGroups(topic, unavailable)
		if len(t.queues) > 0 || len(m.options.Broker.Generations(topic.ID())) > 0 {
			queuedTopics = append(queuedTopics, topic.Name())
		} else {
			t.noteUse(topic) // a topic without queues may have no reader at all
			if use := t.uses[topic.ID()]; use.appended > 0 && !use.everSent && !use.grouped {
				unreadTopics = append(unreadTopics, topic.Name())
			}
		}
		if unavailable > 0 {
			t.rankUnavailable(topic, m.options.Broker.Generations(topic.ID()))
		} else {
			t.rankQueues(topic, m.refusals)
		}
		if recorded && len(t.queues) > 0 {
			m.mu.Lock()
			for generation, q := range t.queues {
				m.queues.add(health.QueueKey{Topic: topic.ID(), Generation: generation}, slotOf(at), q.point(len(topic.Partitions())))
			}
			m.mu.Unlock()
		}
	}
	s.misspellings = misspellings(unreadTopics, queuedTopics)
	slices.SortFunc(s.unread, mostMessagesFirst)
	for _, list := range [][]ranked{s.backlogs, s.deadLetters, s.lags} {
		slices.SortFunc(list, byUrgency)
	}
	// Hand over the queues whose messages may expire. If the receiver is busy, the next sample finds them again.
	select {
	case m.expiring <- t.expiring:
	default: // the next sample finds them again
	}

	// Publish the sample.
	m.mu.Lock()
	defer m.mu.Unlock()
	if recorded {
		m.queues.prune(slotOf(at), m.exists())
		// Drop the points that are an hour old, and those in the future, which remain after the clock was set back.
		m.loads = slices.DeleteFunc(m.loads, func(l activity.Load) bool { return !l.Time.Before(at) || at.Sub(l.Time) >= time.Hour })
		m.loads = append(m.loads, counters.facts(&m.stepCounters, at).Usage.Load)
		m.stepCounters = counters
	}
	m.latest, m.counters, m.progress = s, counters, t.progress
}

// exists returns a test for queues that have not been deleted.
func (m *Monitor) exists() func(health.QueueKey) bool {
	return func(id health.QueueKey) bool { return m.options.Broker.HasSubscription(id.Topic, id.Generation) }
}

// topicSampler adds up the partitions of one topic at a time.
type topicSampler struct {
	*sample
	patience patience
	scratch  []partition.QueueSample
	queues   map[uint32]queueSum // by generation
	groups   map[string]bool
	expiring []partitionQueue

	now              int64 // by Broker.Steady
	before, progress progressTable
	usesBefore       map[uint64]topicUse
}

type queueSum struct {
	partition.QueueSample
	partitions int
}

// read sums the samples of a topic's queues over its partitions on this node, and collects the names of its groups.
func (t *topicSampler) read(topic *broker.Topic) {
	clear(t.queues)
	clear(t.groups)
	for _, p := range topic.Partitions() {
		t.scratch = p.SampleQueues(t.scratch[:0], t.patience.next())
		held := p.Tracker().HoldingTransaction() != nil
		for _, q := range t.scratch {
			sum := t.queues[q.Generation]
			if q.MayExpire {
				t.expiring = append(t.expiring, partitionQueue{p.Core, q})
			}
			q.Eventful = q.Eventful || sum.Eventful || held // an open transaction may be hiding jobs
			q.Counts.Add(sum.Counts)
			q.Rates.Add(sum.Rates)
			t.queues[q.Generation] = queueSum{q, sum.partitions + 1}
		}
		if p.PartLog().Unavailable() == nil {
			for _, e := range p.Groups().Entries() {
				if p.Groups().Knows(e.Group()) {
					t.groups[e.Group()] = true
				}
			}
		}
	}
}

// rankQueues adds the queues of a topic to the sample's lists of backlogs and dead letters, with the urgency of their
// diagnosis on this node. It skips queues in which nothing has happened, and the SQS queue that only mirrors the dead
// letters.
func (t *topicSampler) rankQueues(topic *broker.Topic, refused *health.Refusals) {
	for generation, q := range t.queues {
		r := ranked{ref: refTo(topic, q.Name, generation), Size: q.Counts.Ready + q.Counts.Retrying}
		switch {
		case q.MirrorsLetters || !q.Eventful:
		case q.Name != settingrules.DeadLetterQueue:
			var sum activity.Reading
			for _, p := range topic.Partitions() {
				sum.Add(new(p.ReadQueue(generation, partition.ForState, t.patience.next())))
			}
			last, _ := refused.Last(r.ID)
			own := activity.Explain(&sum, activity.Coverage{Partitions: q.partitions}, activity.Subject{Refusal: last})
			r.Urgency = own.Urgency()
			t.backlogs = append(t.backlogs, r)
		case r.Size+q.Counts.Leased > 0:
			r.Size, r.Urgency = r.Size+q.Counts.Leased, activity.DeadLetters.Urgency()
			t.deadLetters = append(t.deadLetters, r)
		}
	}
}

// rankUnavailable adds the queues of a topic that has unavailable partitions to the sample's backlogs, with the urgency
// of an outage. The queues come from the metadata (generations), because no node may have a sample of them. The SQS
// queue that only mirrors the dead letters is skipped.
func (t *topicSampler) rankUnavailable(topic *broker.Topic, generations map[string]uint32) {
	for name, generation := range generations {
		if q := t.queues[generation]; !q.MirrorsLetters {
			t.backlogs = append(t.backlogs, ranked{ref: refTo(topic, name, generation),
				Size: q.Counts.Ready + q.Counts.Retrying, Urgency: activity.Unavailable.Urgency()})
		}
	}
}

// rankGroups records the progress of a topic's groups in the partitions that this node leads. A group that has lag, or
// whose topic has unavailable partitions, is diagnosed and added to the sample's list of lagging groups.
func (t *topicSampler) rankGroups(topic *broker.Topic, unavailable int) {
	for group := range t.groups {
		t.progress.noteGroup(t.before, groupTopic{group, topic.ID()}, t.now)
		var sum activity.GroupReading
		for _, p := range topic.Partitions() {
			if p.PartLog().Unavailable() == nil {
				current := t.progress.advance(t.before, group, p, t.now)
				sum.Add(current.reading(p, partition.ForState))
			}
		}
		if sum.Lag > 0 || unavailable > 0 {
			own := activity.ExplainGroup(&sum, activity.Coverage{Partitions: sum.Partitions, Unavailable: unavailable})
			t.lags = append(t.lags, ranked{ref{Topic: topic.Name(), Name: group}, sum.Lag, own.State.Urgency(), []byte(group)})
		}
	}
}

// counters are a node's numbers at one time.
type counters struct {
	at                  int64 // by Broker.Steady
	stats               map[string]uint64
	consoleRecords      uint64
	flushes             metrics.Snapshot
	diskFree, diskTotal uint64
}

// readNode reads the node's counters and disk space. Rates are computed from the difference between two such readings.
func (m *Monitor) readNode() counters {
	b := m.options.Broker
	c := counters{at: b.Steady(), stats: map[string]uint64{}, consoleRecords: m.options.ConsoleRecords()}
	for _, s := range m.options.Stats() {
		c.stats[s.Name] = s.Value
	}
	if meters := b.Meters(); meters != nil {
		meters.Fsync.Snapshot(&c.flushes)
	}
	if free, total, err := b.Space(); err == nil { // the health report has a disk that fails
		c.diskFree, c.diskTotal = free, total
	}
	return c
}

// facts describes the node at the time now, with its rates since the earlier reading before. Messages that the console
// has read do not count as delivered, so that watching the broker does not look like load.
func (c *counters) facts(before *counters, now time.Time) nodeFacts {
	seconds := max(time.Duration(c.at-before.at), time.Second).Seconds()
	rate := func(name string) float64 { return activity.Round(float64(c.stats[name]-before.stats[name]) / seconds) }
	sent, shown := c.stats["records_sent"]-before.stats["records_sent"], c.consoleRecords-before.consoleRecords
	delivered := activity.Round(float64(sent-min(sent, shown)) / seconds) // the two counters are not read at the same instant
	load := activity.Load{Time: now, Published: rate("records_appended"), Delivered: delivered, Acked: rate("messages_acked"),
		BytesIn: rate("bytes_appended"), BytesOut: rate("bytes_sent"), FlushMedian: quantile(&before.flushes, &c.flushes, 0.5), FlushP99: quantile(&before.flushes, &c.flushes, 0.99),
		DiskFree: c.diskFree, DiskTotal: c.diskTotal, Memory: c.stats["rss_bytes"], Connections: c.stats["connections_clients"]}
	return nodeFacts{Topics: c.stats["topics"], Partitions: c.stats["partitions"], Usage: activity.Usage{Load: load, Leaders: c.stats["cluster_leaders"],
		Replicas: c.stats["cluster_replicas"], UnderReplicated: c.stats["cluster_partitions_under_replicated"], InMemory: c.stats["in_memory_bytes"]}}
}

// quantile estimates the quantile q of the values that a histogram has observed between two snapshots, by interpolating
// within the bucket that has it. It returns 0 if nothing was observed, and the highest bound if the quantile lies above
// all buckets.
func quantile(before, after *metrics.Snapshot, q float64) float64 {
	rank, low := q*float64(after.Count-before.Count), 0.0
	for i := range after.Scale.Count {
		n, high := float64(after.Buckets[i]-before.Buckets[i]), float64(after.Scale.Bound(i))/after.Scale.Per
		if n > 0 && rank <= n {
			return activity.Round(low + (high-low)*rank/n)
		}
		rank, low = rank-n, high
	}
	if rank > 0 {
		return low
	}
	return 0
}

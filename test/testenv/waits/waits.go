// Package waits publishes to every partition of a topic at a steady rate, and measures how long each message waits for
// its acknowledgement and for each kind of consumer. It works in real and in virtual time.
package waits

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// Topic is the topic of a Load. The test creates it.
const Topic = "jobs"

// Publish is the name under which the waits for acknowledgements are reported.
const Publish = "publish"

// patience is how long Finish waits for the last messages.
const patience = 30 * time.Second

// Load is a publisher and its consumers.
type Load struct {
	t          *testing.T
	partitions int

	life           context.Context
	end            context.CancelFunc
	stopPublishing context.CancelFunc
	running        sync.WaitGroup

	mu      sync.Mutex
	sent    []time.Time                      // by message, whose value is its number
	arrived map[string]map[int]time.Duration // by consumer and message: the wait for its first arrival
}

// New returns a load without clients. It ends with the test.
func New(t *testing.T, partitions int) *Load {
	l := &Load{t: t, partitions: partitions, arrived: map[string]map[int]time.Duration{}}
	l.life, l.end = context.WithCancel(t.Context())
	t.Cleanup(l.running.Wait)
	return l
}

// Consume runs a consumer until ctx ends. It passes the value of each message to arrived. Consumers with the same name
// share the messages.
func (l *Load) Consume(name string, run func(ctx context.Context, arrived func(value string)) error) {
	l.mu.Lock()
	if l.arrived[name] == nil {
		l.arrived[name] = map[int]time.Duration{}
	}
	waits := l.arrived[name]
	l.mu.Unlock()
	arrived := func(value string) {
		number, err := strconv.Atoi(value)
		assert.NoError(l.t, err)
		l.mu.Lock()
		defer l.mu.Unlock()
		if _, repeated := waits[number]; !repeated {
			waits[number] = time.Since(l.sent[number])
		}
	}
	l.running.Go(func() {
		if err := run(l.life, arrived); l.life.Err() == nil {
			assert.NoError(l.t, err, name)
		}
	})
}

// Publish sends a message to the next partition at each interval, until Finish.
func (l *Load) Publish(c *client.Client, interval time.Duration) {
	producer, err := c.NewProducer()
	require.NoError(l.t, err)
	publishing, stop := context.WithCancel(l.life)
	l.stopPublishing = stop
	l.Consume(Publish, func(_ context.Context, arrived func(string)) error {
		for number := 0; concurrent.Sleep(publishing, interval) == nil; number++ {
			l.mu.Lock()
			l.sent = append(l.sent, time.Now())
			l.mu.Unlock()
			value := strconv.Itoa(number)
			m := client.Message{Topic: Topic, Partition: client.Partition(l.partitionOf(number)), Value: []byte(value)}
			err := producer.Async(m, func(_ client.Ack, err error) {
				if err == nil { // otherwise it is reported as missing
					arrived(value)
				}
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
}

func (l *Load) partitionOf(number int) uint32 { return uint32(number % l.partitions) }

// Selection chooses messages by their partition and the time at which they were sent.
type Selection func(partition uint32, sent time.Time) bool

// NotAt selects the messages of the partitions that a node does not lead now.
func NotAt(c *clustertest.Cluster, node *clustertest.Node, partitions int) Selection {
	elsewhere := make([]bool, partitions)
	for p := range elsewhere {
		elsewhere[p] = c.Leader(Topic, uint32(p)) != node
	}
	return func(partition uint32, _ time.Time) bool { return elsewhere[partition] }
}

// All selects every message.
func All(uint32, time.Time) bool { return true }

// Finish stops publishing, gives the expected messages time to arrive, and stops the consumers.
func (l *Load) Finish(expected Selection) {
	l.stopPublishing()
	incomplete := func(r Result) bool { return r.Missing > 0 }
	for began := time.Now(); time.Since(began) < patience; {
		time.Sleep(100 * time.Millisecond)
		if !slices.ContainsFunc(l.Results(expected), incomplete) {
			break
		}
	}
	l.end()
	l.running.Wait()
}

// Result describes the waits for one consumer. Each counts from the start of the publish.
type Result struct {
	Name             string
	Arrived, Missing int
	Median, Longest  time.Duration
	LongestFrom      time.Time
}

func (r Result) String() string {
	return fmt.Sprintf("%-20s longest %6.2f s (from %s), median %6.3f s, %d arrived, %d missing",
		r.Name, r.Longest.Seconds(), r.LongestFrom.Format("15:04:05.00"), r.Median.Seconds(), r.Arrived, r.Missing)
}

// Results returns the waits of the selected messages, sorted by name.
func (l *Load) Results(selected Selection) (results []Result) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(l.arrived)) {
		r := Result{Name: name}
		var waits []time.Duration
		for number, sent := range l.sent {
			if !selected(l.partitionOf(number), sent) {
				continue
			}
			wait, ok := l.arrived[name][number]
			if !ok {
				r.Missing++
				continue
			}
			waits = append(waits, wait)
			if wait > r.Longest {
				r.Longest, r.LongestFrom = wait, sent
			}
		}
		r.Arrived = len(waits)
		if r.Arrived > 0 {
			slices.Sort(waits)
			r.Median = waits[r.Arrived/2]
		}
		results = append(results, r)
	}
	return results
}

// Check logs the results, and requires that each selected message has arrived within a limit of virtual time.
func (l *Load) Check(selected Selection, limit time.Duration) {
	l.t.Helper()
	for _, r := range l.Results(selected) {
		if r.Arrived == 0 || r.Missing > 0 || r.Longest > limit {
			l.t.Errorf("%s; the limit is %s", r, limit)
		} else {
			l.t.Log(r)
		}
	}
}

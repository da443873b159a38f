package integration

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func stepWithKey(value, key string) client.Message {
	return client.Message{Value: []byte(value), Key: []byte(key)}
}

func partitionedQueue(t *testing.T, c *client.Client, partitions int, options ...client.QueueOption) *client.Queue {
	_, err := c.EnsureTopic(t.Context(), "jobs", client.TopicPartitions(partitions))
	require.NoError(t, err)
	return jobQueue(t, c, 0, options...)
}

func ensuredQueue(t *testing.T, c *client.Client, topic, name string, options ...client.QueueOption) *client.Queue {
	q, err := c.Queue(topic, name, options...)
	require.NoError(t, err)
	_, err = q.Ensure(t.Context())
	require.NoError(t, err)
	return q
}

func publishFirstJob(t *testing.T, c *client.Client, m client.Message) client.Job {
	p, err := c.NewProducer()
	require.NoError(t, err)
	m.Topic = "jobs"
	ack, err := p.Send(t.Context(), m)
	require.NoError(t, err)
	require.NoError(t, p.Close(t.Context()))
	return ack.Job()
}

func requireFlowResult(t *testing.T, q *client.Queue, job client.Job, want string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	s, err := q.Wait(ctx, job)
	require.NoError(t, err)
	require.Equal(t, want, s.Result, "%v: %s", s.State, s.Error)
}

func ackWithPartResults(ctx context.Context, d *client.Delivery) error {
	results := ""
	for part, err := range d.Parts(ctx) {
		if err != nil {
			return err
		}
		results += part.Result
	}
	return d.AckWithResult(ctx, results)
}

func TestKeyedPartsContinueOnAnyLayout(t *testing.T) {
	rules := map[string]client.QueueOption{"fair": client.Fair(), "ordered": client.Ordered(), "limit": client.KeyInFlight(2), "latest": client.Latest()}
	for name, rule := range rules {
		for _, partitions := range []int{1, 4} {
			t.Run(fmt.Sprint(name, partitions), func(t *testing.T) {
				testenv.Run(t, func(t *testing.T) {
					c := testenv.Start(t, brokertest.Options{}).Client()
					q := partitionedQueue(t, c, partitions, rule)
					audited := startWorkers(t, ensuredQueue(t, c, "jobs", "audit"), 1, nil)
					started := startWorkers(t, q, 2, func(ctx context.Context, d *client.Delivery) error {
						switch key := string(d.Key); string(d.Value) {
						case "start":
							var parts []client.Message
							for _, key := range "aabbcdef" {
								parts = append(parts, stepWithKey("fetch", string(key)))
							}
							return d.Batch(ctx, parts, stepWithKey("callback", "a"))
						case "fetch":
							return d.Then(ctx, stepWithKey("side", key), step("side"), stepWithKey("store", key))
						case "store":
							return d.AckWithResult(ctx, key)
						case "callback":
							return ackWithPartResults(ctx, d)
						}
						return nil
					})
					requireFlowResult(t, q, publishFirstJob(t, c, step("start")), "aabbcdef")
					testenv.Sleep(time.Second)
					require.EqualValues(t, 2+8*4, started.Load())
					require.EqualValues(t, 1, audited.Load())
					limitIsSplit := partitions > 1 && (name == "ordered" || name == "limit")
					require.Equal(t, limitIsSplit, slices.Contains(diagnose(t, c).Suspended, activity.RuleKeyLimit))
				})
			})
		}
	}
}

func TestASideSuccessorOfAPartKeepsTheOrderOfItsKey(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t, brokertest.Options{}).Client()
		q := partitionedQueue(t, c, 2, client.Ordered())
		ended := make(chan string, 2)
		startWorkers(t, q, 4, func(ctx context.Context, d *client.Delivery) error {
			switch string(d.Value) {
			case "start":
				return d.Batch(ctx, []client.Message{step("part")}, step("callback"))
			case "part":
				return d.Then(ctx, stepWithKey("side", "k"), step("next"))
			case "earlier":
				time.Sleep(5 * time.Second)
			}
			if d.Key != nil {
				ended <- string(d.Value)
			}
			return nil
		})
		publishFirstJob(t, c, stepWithKey("earlier", "k"))
		start := step("start")
		start.Partition = client.Partition(1 - protocol.KeyHashMurmur2.Partition([]byte("k"), 2))
		requireFlowResult(t, q, publishFirstJob(t, c, start), "")
		require.Equal(t, []string{"earlier", "side"}, []string{<-ended, <-ended})
	})
}

func TestAStepWithoutRoomForItsOriginIsAccepted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t, brokertest.Options{}).Client()
		onFirstDelivery(t, c, partitionedQueue(t, c, 1), func(ctx context.Context, d *client.Delivery) {
			nearlyFull := []client.Header{{Name: "h", Value: make([]byte, protocol.MaxHeaders-40)}}
			require.NoError(t, d.Then(ctx, client.Message{Headers: nearlyFull}))
		})
	})
}

func TestALimitThatIsSetDuringABatchReportsItsForeignKeys(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{})
		c := b.Client()
		q := partitionedQueue(t, c, 4)
		began := time.Now()
		startWorkers(t, q, 2, func(ctx context.Context, d *client.Delivery) error {
			if d.Key == nil {
				return d.Batch(ctx, []client.Message{stepWithKey("", "a"), stepWithKey("", "b"), stepWithKey("", "c")}, stepWithKey("", "d"))
			}
			for _, due := range []time.Duration{2 * time.Second, time.Minute} { // the queue reads keys when it delivers
				if wait := due - time.Since(began); wait > 0 {
					return client.Snooze(wait, nil)
				}
			}
			return d.AckWithResult(ctx, "done")
		})
		job := publishFirstJob(t, c, step("start"))
		testenv.Sleep(time.Second)
		require.Empty(t, diagnose(t, c).Suspended)
		ordered := protocol.SubscriptionSettings{{ID: protocol.SettingOrdered, Value: 1}}
		_, err := c.AlterSubscription(t.Context(), "jobs", protocol.SubscriptionSpec{Name: "q", Settings: ordered})
		require.NoError(t, err)
		testenv.Sleep(3 * activity.Interval)
		require.Contains(t, diagnose(t, c).Diagnosis, "belong to other partitions, which suspends the rule key_limit")
		requireFlowResult(t, q, job, "done")
		testenv.Sleep(2 * activity.Interval)
		require.Empty(t, diagnose(t, c).Suspended)
	})
}

func TestLatestSparesAnOpenBatchButNotAChain(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t, brokertest.Options{}).Client()
		q := partitionedQueue(t, c, 1, client.Latest(), client.Ordered())
		audited := startWorkers(t, ensuredQueue(t, c, "jobs", "audit"), 1, nil)
		started := startWorkers(t, q, 1, func(ctx context.Context, d *client.Delivery) error {
			time.Sleep(2 * time.Second)
			switch string(d.Value) {
			case "batch":
				return d.Batch(ctx, []client.Message{stepWithKey("1", "k"), stepWithKey("2", "k")}, stepWithKey("callback", "k"))
			case "callback":
				return ackWithPartResults(ctx, d)
			case "chain":
				return d.Then(ctx, stepWithKey("replaced", "k"), stepWithKey("last", "k"))
			}
			return d.AckWithResult(ctx, string(d.Value))
		})
		batch := publishFirstJob(t, c, stepWithKey("batch", "k"))
		testenv.Sleep(3 * time.Second)
		older := publishFirstJob(t, c, stepWithKey("older", "k"))
		publishFirstJob(t, c, stepWithKey("newer", "k"))
		requireFlowResult(t, q, batch, "12")
		requireFlowResult(t, q, older, "newer")

		started.Store(0)
		requireFlowResult(t, q, publishFirstJob(t, c, stepWithKey("chain", "k")), "last")
		require.EqualValues(t, 2, started.Load())
		require.EqualValues(t, 4, audited.Load())
	})
}

func TestStepsInheritTheKeyAndPriorityOfTheirJob(t *testing.T) {
	for inherited, option := range map[string]client.QueueOption{"tenant normal": client.NoInheritPriority(), " high": client.NoInheritKey(), "tenant high": client.Fair()} {
		testenv.Run(t, func(t *testing.T) {
			c := testenv.Start(t, brokertest.Options{}).Client()
			q := partitionedQueue(t, c, 4, option)
			home := protocol.KeyHashMurmur2.Partition([]byte("tenant"), 4)
			var mu sync.Mutex
			seen := map[string]string{}
			handle := func(ctx context.Context, d *client.Delivery) error {
				mu.Lock()
				seen[string(d.Value)] = fmt.Sprintf("%s %v", d.Key, d.Lane)
				mu.Unlock()
				switch string(d.Value) {
				case "start":
					return d.Then(ctx, client.Message{Value: []byte("delayed"), Delay: time.Second})
				case "delayed":
					return d.Batch(ctx, []client.Message{step("part"), {Value: []byte("own"), Key: []byte("k"), Lane: client.Low}}, step("callback"))
				case "callback":
					if (d.Key != nil) != (d.Partition == home) {
						return fmt.Errorf("the key %q is in partition %d", d.Key, d.Partition)
					}
					return d.Then(ctx, client.Message{Topic: "far", Value: []byte("far")})
				}
				return d.AckWithResult(ctx, string(d.Value))
			}
			startWorkers(t, q, 1, handle)
			startWorkers(t, ensuredQueue(t, c, "far", "q"), 1, handle)
			first := stepWithKey("start", "tenant")
			first.Lane = client.High
			first.Partition = client.Partition((home + 1) % 4) // as if partitions had been added
			requireFlowResult(t, q, publishFirstJob(t, c, first), "far")
			mu.Lock()
			defer mu.Unlock()
			require.Equal(t, map[string]string{"start": "tenant high", "delayed": inherited, "part": inherited, "own": "k low",
				"callback": inherited, "far": strings.Replace(inherited, "high", "normal", 1)}, seen)
		})
	}
}

// onFirstDelivery calls f with a job whose key has 500 bytes.
func onFirstDelivery(t *testing.T, c *client.Client, q *client.Queue, f func(ctx context.Context, d *client.Delivery)) {
	publishFirstJob(t, c, stepWithKey("1", strings.Repeat("k", 500)))
	for d, err := range q.Deliveries(t.Context()) {
		require.NoError(t, err)
		f(t.Context(), d)
		return
	}
}

func TestRefusalsOfStepsSayWhatToChange(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t, brokertest.Options{}).Client()
		q := partitionedQueue(t, c, 4, client.InheritKey())
		latest := protocol.SubscriptionSettings{{ID: protocol.SettingLatest, Value: 1}}
		_, err := c.AlterSubscription(t.Context(), "jobs", protocol.SubscriptionSpec{Name: "q", Settings: latest})
		require.ErrorContains(t, err, "latest=no or inherit_key=no")
		_, _, err = c.SetSchema(t.Context(), "jobs", []byte(`{"type":"number"}`), client.SchemaEnforce)
		require.NoError(t, err)
		onFirstDelivery(t, c, q, func(ctx context.Context, d *client.Delivery) {
			good, bad, far := step("1"), step("[]"), client.Message{Topic: "far"}
			require.ErrorContains(t, d.Batch(ctx, []client.Message{good, good, bad}, good), "part 3: the value does not match")
			require.ErrorContains(t, d.Then(ctx, stepWithKey("1", "a"), stepWithKey("1", "b"), good, bad), "successor 4: the value")
			require.Regexp(t, "^the callback: the value", protocol.AsError(d.Batch(ctx, []client.Message{good}, bad)).Detail)
			require.ErrorContains(t, d.Batch(ctx, nil, far), "let it return Then")
			require.ErrorContains(t, d.Then(ctx, far), "a step creates neither")
			nearlyFull := step("1" + strings.Repeat(" ", int(protocol.SettingMaxMessageBytes.Spec().Default)-400))
			require.ErrorContains(t, d.Then(ctx, nearlyFull), "with its inherited key")
		})
	})
}

var writeStepsFixture = flag.Bool("write-steps-fixture", false, "replace "+stepsFixture+"; never do that once its format is released")

// stepsFixture is a data directory of metadata level 6, at the start of virtual time. Its queue q has inherit_key and
// inherit_priority, and two chains that wait for their second delayed step: in a checkpoint, and in the log after it.
const stepsFixture = "testdata/steps.tar.gz"

func delayedChainStep(ctx context.Context, d *client.Delivery) error {
	switch string(d.Value) {
	case "first":
		return d.Then(ctx, step("side"), client.Message{Value: []byte("soon"), Delay: time.Second})
	case "soon":
		return d.Then(ctx, client.Message{Value: []byte("later"), Delay: time.Minute})
	case "later":
		return d.Then(ctx, step("last"))
	}
	return d.AckWithResult(ctx, fmt.Sprintf("%s %s %v", d.Value, d.Key, d.Lane))
}

func beginDelayedChains(s *chunkSite) {
	ensuredQueue(s.T, s.cl, "t", "early")
	startWorkers(s.T, ensuredQueue(s.T, s.cl, "t", "q", client.InheritKey(), client.InheritPriority()), 1, delayedChainStep)
	for _, place := range []string{"checkpoint", "log"} {
		s.send(client.Message{ID: place, Key: []byte(place), Value: []byte("first"), Lane: client.High})
		testenv.Sleep(2 * time.Second)
		if place == "checkpoint" {
			s.save()
		}
	}
}

func finishDelayedChains(s *chunkSite) {
	c := s.Client()
	early := startWorkers(s.T, ensuredQueue(s.T, c, "t", "early"), 1, nil)
	late := startWorkers(s.T, ensuredQueue(s.T, c, "t", "late"), 1, nil)
	q, err := c.Queue("t", "q", client.NoCreate())
	require.NoError(s, err)
	startWorkers(s.T, q, 1, delayedChainStep)
	for _, place := range []string{"checkpoint", "log"} {
		requireFlowResult(s.T, q, client.JobWithID(place), "last "+place+" high")
	}
	const published = 3 // the first jobs, and the message of save
	require.EqualValues(s, published, early.Load())
	require.EqualValues(s, published, late.Load())
}

func TestDelayedStepsStayInTheirQueue(t *testing.T) {
	onChunkSite(t, 3, "", func(s *chunkSite) {
		beginDelayedChains(s)
		for name, want := range map[string]int{"q": 2, "early": 0} {
			page, err := s.part().Jobs().ListFlows(s.Context(), name, flow.Cursor{}, flow.MaxPage)
			require.NoError(s, err)
			require.Len(s, page.Flows, want)
		}
		for _, n := range s.Nodes {
			n.Kill()
			n.Start()
		}
		testenv.Sleep(10 * time.Second)
		finishDelayedChains(s)
	})
}

func TestStoredStepsOfLevel6OpenWhole(t *testing.T) {
	if *writeStepsFixture {
		onChunkSite(t, 1, "", func(s *chunkSite) {
			beginDelayedChains(s)
			s.Nodes[0].Kill()
			clustertest.PackDisk(s.T, s.Nodes[0].Disk, stepsFixture)
		})
	}
	onChunkSite(t, 1, "", func(s *chunkSite) {
		n := s.Nodes[0]
		n.Kill()
		n.Disk = clustertest.UnpackDisk(s.T, stepsFixture)
		n.Start()
		finishDelayedChains(s)
	})
}

package queues_test

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/queues"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// publish creates the topic "t" with the subscription "w" and sends messages to it.
func publish(t *testing.T, c *client.Client, partitions uint64, deadLetters string, messages []client.Message) {
	t.Helper()
	_, err := c.CreateTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: partitions}}, true)
	require.NoError(t, err)
	_, err = c.CreateSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "w", DeadLetter: deadLetters}, true)
	require.NoError(t, err)
	p, err := c.NewProducer()
	require.NoError(t, err)
	for _, m := range messages {
		if m.Topic == "" {
			m.Topic = "t"
		}
		require.NoError(t, p.Async(m, nil))
	}
	require.NoError(t, p.Close(t.Context()))
}

// reject makes dead letters of the next n messages of "t", with their key as the reason, and returns them.
func reject(t *testing.T, c *client.Client, n int) (got []client.Message) {
	t.Helper()
	q, err := c.Queue("t", "w")
	require.NoError(t, err)
	for d, err := range q.Deliveries(t.Context()) {
		require.NoError(t, err)
		got = append(got, messageOf(&d.Record))
		require.NoError(t, d.Dead(t.Context(), string(d.Key)))
		if len(got) == n {
			break
		}
	}
	testenv.Sleep(time.Second)
	return got
}

func messageOf(r *client.Record) client.Message {
	r = r.Clone()
	m := client.Message{Partition: client.Partition(r.Partition), Lane: r.Lane, Key: r.Key, Value: r.Value}
	for name, value, rest, ok := r.Headers.Next(); ok; name, value, rest, ok = rest.Next() {
		m.Headers = append(m.Headers, client.Header{Name: string(name), Value: value})
	}
	return m
}

func headers(pairs ...string) (list []client.Header) {
	for pair := range slices.Chunk(pairs, 2) {
		list = append(list, client.Header{Name: pair[0], Value: []byte(pair[1])})
	}
	return list
}

// call is a command about a topic that prints JSON.
func call(topic string) (*cli.Call, *bytes.Buffer) {
	var out bytes.Buffer
	return &cli.Call{World: cli.World{Stdout: &out, Now: time.Now}, Args: []string{topic}, Output: cli.OutputJSON, Quiet: true}, &out
}

// move redrives or drops dead letters of "t" and returns how many.
func move(t *testing.T, c *client.Client, m queues.DeadMove) (int, error) {
	t.Helper()
	m.Ask = func(int64) (bool, error) { return true, nil }
	cmd, out := call("t")
	err := queues.MoveDead(t.Context(), cmd, c, &m)
	var result struct{ Moved int }
	require.NoError(t, json.Unmarshal(out.Bytes(), &result), err)
	return result.Moved, err
}

func mustMove(t *testing.T, c *client.Client, want int, m queues.DeadMove) {
	t.Helper()
	n, err := move(t, c, m)
	require.NoError(t, err)
	require.Equal(t, want, n)
}

func TestRedriveRestoresEveryPartOfAMessage(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		sent := []client.Message{
			{Key: []byte("empty"), Value: []byte("v"), Headers: headers("a", "", "", "", "b", "2", "a", "1", "a", ""), Lane: client.High},
			{Key: []byte{}, Value: []byte{}, Lane: client.Background},
			{Key: []byte("tombstone"), Lane: client.Critical},
			{Value: []byte("no key"), Lane: client.Low},
			{Key: []byte("ours"), Value: []byte("v"), Headers: headers("x-origin-topic", "other", "x-origin-partition", "9", "x-dead-at", "never",
				"x-redriven", "7", "x-dead-incomplete", "message", "x-mine", "1", "x-mine", "2", "x-redriven", "yes")},
			{Key: []byte("delayed"), Value: []byte("v"), Headers: headers("a", ""), Lane: client.High, Delay: time.Minute},
		}
		for i := range sent {
			sent[i].Partition = client.Partition(uint32(i % 3))
		}
		publish(t, c, 3, "", sent)
		sent[5].Delay = 0
		require.ElementsMatch(t, sent, reject(t, c, len(sent)))
		for round := 1; round <= 3; round++ {
			b.Restart(round == 2)
			mustMove(t, c, len(sent), queues.DeadMove{Back: true})
			want := slices.Clone(sent)
			for i := range want {
				want[i].Headers = slices.Concat(want[i].Headers, headers("x-redriven", fmt.Sprint(round)))
			}
			require.ElementsMatch(t, want, reject(t, c, len(sent)), "round %d", round)
		}
		cmd, out := call("t")
		require.NoError(t, queues.ExportDead(t.Context(), cmd, c, &queues.DeadFilter{Reason: regexp.MustCompile("empty|ours")}))
		require.Contains(t, out.String(), `"redriven":3,"key":"empty","value":"v","headers":[{"name":"a","value":""},{"name":"","value":""},{"name":"b","value":"2"},{"name":"a","value":"1"},{"name":"a","value":""}],"lane":"high"}`)
		require.Contains(t, out.String(), `"redriven":3,"key":"ours","value":"v","headers":[{"name":"x-origin-topic","value":"other"},`)
	})
}

func TestRedriveRestoresMessagesAtTheSizeLimits(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		sent := []client.Message{
			{Partition: client.Partition(0), Value: make([]byte, protocol.DefaultMessageBytes)},
			{Partition: client.Partition(0), Value: []byte("v"), Headers: headers("a", "", "h", strings.Repeat("h", protocol.MaxHeaders-8))},
		}
		publish(t, c, 1, "", sent)
		reject(t, c, 2)
		mustMove(t, c, 2, queues.DeadMove{Back: true})
		require.Equal(t, sent, reject(t, c, 2), "without room for x-redriven")

		require.NoError(t, c.DeleteTopic(t.Context(), "t"))
		publish(t, c, 1, "", nil)
		n, err := move(t, c, queues.DeadMove{Back: true})
		require.ErrorContains(t, err, "t.dlq/0@3 is an incomplete copy of t/0@3")
		require.Equal(t, 1, n)
		mustMove(t, c, 1, queues.DeadMove{})
	})
}

// letterOf is a dead letter as the first release wrote it.
func letterOf(partition uint32, reason string, own ...string) client.Message {
	return client.Message{Topic: "t.dlq", Partition: client.Partition(partition), Value: []byte(reason), Headers: headers(append([]string{
		"x-origin-topic", "t", "x-origin-partition", fmt.Sprint(partition), "x-origin-offset", "0", "x-subscription", "w", "x-subscription-generation", "1",
		"x-attempts", "1", "x-dead-reason", reason, "x-dead-at", "2026-01-01T00:00:00Z"}, own...)...)}
}

// store puts letters into "t.dlq".
func store(t *testing.T, c *client.Client, letters []client.Message, settings ...protocol.Setting) {
	t.Helper()
	_, err := c.CreateTopic(t.Context(), "t.dlq", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}}, false)
	require.NoError(t, err)
	_, err = c.CreateSubscription(t.Context(), "t.dlq", protocol.SubscriptionSpec{Name: client.DeadLetterSubscription, Settings: settings}, false)
	require.NoError(t, err)
	publish(t, c, 3, "", letters)
}

func TestLettersOfTheReleaseAndHandMadeOnesAreRedriven(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		store(t, c, []client.Message{letterOf(1, "old", "a", "1", "x-dead-error", "mine", "x-redriven", "2"),
			{Topic: "t.dlq", Value: []byte("by hand"), Headers: headers("a", "1", "x-origin-partition", "2", "x-origin-topic", "t", "x-subscription", "w")},
			{Topic: "t.dlq", Value: []byte("of no queue"), Headers: headers("x-origin-partition", "2", "x-origin-topic", "t")}})
		moved, err := move(t, c, queues.DeadMove{Back: true})
		require.ErrorContains(t, err, "names no queue")
		require.Equal(t, 2, moved)
		require.ElementsMatch(t, []client.Message{
			{Partition: client.Partition(1), Value: []byte("old"), Headers: headers("a", "1", "x-dead-error", "mine", "x-redriven", "3")},
			{Partition: client.Partition(2), Value: []byte("by hand"), Headers: headers("a", "1", "x-redriven", "1")},
		}, reject(t, c, 2))
	})
}

func TestFilterSkipsAnyNumberOfLetters(t *testing.T) {
	for name, test := range map[string]struct {
		letters  [3]int // by partition
		every    int    // every nth letter matches
		settings []protocol.Setting
	}{
		"more than max_in_flight before a match": {letters: [3]int{10_500, 0, 0}, every: 10_500},
		"more than a window between matches":     {letters: [3]int{2200, 0, 1100}, every: 1100},
		"dense matches in small windows":         {letters: [3]int{60, 30, 6}, every: 3, settings: []protocol.Setting{{ID: protocol.SettingMaxInFlight, Value: 8}}},
		"an ordered subscription":                {letters: [3]int{60, 30, 6}, every: 3, settings: []protocol.Setting{{ID: protocol.SettingOrdered, Value: 1}}},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				c := b.Client()
				var letters []client.Message
				for partition, n := range test.letters {
					for i := 1; i <= n; i++ {
						m := letterOf(uint32(partition), "other")
						if i%test.every == 0 {
							m = letterOf(uint32(partition), "match")
						}
						if i%1000 < 10 && i%2 == 0 {
							m.Lane = client.Critical
						}
						letters = append(letters, m)
					}
				}
				store(t, c, letters, test.settings...)
				matches, filter := len(letters)/test.every, queues.DeadFilter{Reason: regexp.MustCompile("match")}
				mustMove(t, c, 1, queues.DeadMove{Filter: filter, Back: true, Limit: 1})
				require.Equal(t, "match", string(reject(t, c, 1)[0].Value))
				mustMove(t, c, matches-1, queues.DeadMove{Filter: filter})
				mustMove(t, c, 0, queues.DeadMove{Filter: filter, Dry: true})
				b.Restart(false)
				info, err := c.DescribeSubscription(t.Context(), "t.dlq", client.DeadLetterSubscription)
				require.NoError(t, err)
				require.Equal(t, protocol.QueueCounts{Accepted: uint64(len(letters) + 1), Ready: uint64(len(letters) + 1 - matches), Acked: uint64(matches)}, info.Counts)
			})
		})
	}
}

func TestLettersInACustomTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		_, err := c.CreateTopic(t.Context(), "t.dlq", nil, false) // has no letters, and no subscription for them
		require.NoError(t, err)
		for _, partition := range []uint32{1, 0} {
			publish(t, c, 2, "failed", []client.Message{{Partition: client.Partition(partition), Value: []byte("v")}})
			reject(t, c, 1)
		}
		cmd, out := call("failed")
		require.NoError(t, queues.ShowDead(t.Context(), cmd, c, protocol.Address{Topic: "failed", Partition: 1}))
		require.Contains(t, out.String(), `"origin":"t/1@0"`)

		cmd, out = call("t")
		require.NoError(t, queues.GroupDead(t.Context(), cmd, c, &queues.DeadFilter{}, "reason"))
		var group struct{ First, Last time.Time }
		require.NoError(t, json.Unmarshal(out.Bytes(), &group))
		require.True(t, group.First.Before(group.Last), "the first one died in the later partition")
		mustMove(t, c, 2, queues.DeadMove{Back: true})
	})
}

func TestConcurrentRedrivesMoveEachLetterOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		var letters []client.Message
		for i := range 90 {
			letters = append(letters, letterOf(uint32(i%3), fmt.Sprint(i)))
		}
		store(t, c, letters)
		results := make(chan error)
		for _, rate := range []float64{0, 100, 1000} {
			go func() {
				_, err := c.Redrive(t.Context(), "t.dlq", client.RedriveOptions{Rate: rate})
				results <- err
			}()
		}
		for range 3 {
			require.NoError(t, <-results)
		}
		_, err := c.Redrive(t.Context(), "t.dlq", client.RedriveOptions{}) // what one of them held while another passed
		require.NoError(t, err)
		var values []string
		for rec, err := range c.Read(t.Context(), "t", client.From(protocol.Start), client.Until(protocol.End), client.IncludeQueueOnly()) {
			require.NoError(t, err)
			values = append(values, string(rec.Value))
		}
		require.Len(t, values, 90)
		require.Len(t, slices.Compact(slices.Sorted(slices.Values(values))), 90)
	})
}

func TestShowDoesNotWaitForALetterThatDoesNotExistYet(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		publish(t, c, 2, "", []client.Message{{Partition: client.Partition(1), Value: []byte("v")}})
		reject(t, c, 1)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		cmd, _ := call("t")
		require.NoError(t, queues.ShowDead(ctx, cmd, c, protocol.Address{Topic: "t.dlq", Partition: 1}))
		for _, a := range []protocol.Address{{Topic: "t.dlq"}, {Topic: "t.dlq", Partition: 1, Offset: 1}, {Topic: "t.dlq", Partition: 1, Offset: 2}} {
			require.EqualError(t, queues.ShowDead(ctx, cmd, c, a), a.String()+" is not among the dead letters")
			require.NoError(t, ctx.Err())
		}
	})
}

// refusing starts a broker that asks refuse about each request once armed is set.
func refusing(t *testing.T, refuse func(op string) error) (c *client.Client, armed *atomic.Bool) {
	armed = new(atomic.Bool)
	return testenv.Start(t, brokertest.Options{Server: func(o *server.Options) {
		o.Refuse = func(op string) error {
			if !armed.Load() {
				return nil
			}
			return refuse(op)
		}
	}}).Client(), armed
}

func TestADryRunFailsOnlyIfItCannotPredict(t *testing.T) {
	for op, code := range map[string]protocol.Code{"PEEK": protocol.Denied, "SCHEMA_GET": protocol.Internal} {
		t.Run(op, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c, armed := refusing(t, func(asked string) error {
					if asked == op {
						return &protocol.Error{Code: code}
					}
					return nil
				})
				store(t, c, slices.Repeat([]client.Message{letterOf(0, "not JSON")}, 12))
				_, _, err := c.SetSchema(t.Context(), "t", []byte("true"), client.SchemaEnforce)
				require.NoError(t, err)
				mustMove(t, c, 0, queues.DeadMove{Back: true, Dry: true})
				mustMove(t, c, 0, queues.DeadMove{Back: true, Dry: true, Into: "missing"})
				armed.Store(true)
				_, err = move(t, c, queues.DeadMove{Back: true, Dry: true})
				require.ErrorIs(t, err, code)
			})
		})
	}
}

func TestALimitBoundsTheCopiesThatAreSent(t *testing.T) {
	for _, code := range []protocol.Code{protocol.SchemaViolation, protocol.TooLarge, protocol.Denied} {
		t.Run(code.Name(), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				var runs, peeks atomic.Int32
				c, armed := refusing(t, func(op string) error {
					if op == "PEEK" {
						peeks.Add(1)
					}
					if op == "TRANSACT" {
						runs.Add(1)
						return &protocol.Error{Code: protocol.Denied}
					}
					return nil
				})
				store(t, c, slices.Repeat([]client.Message{letterOf(0, strings.Repeat("x", 2000))}, 50))
				var err error
				var want int32
				switch code {
				case protocol.SchemaViolation:
					_, _, err = c.SetSchema(t.Context(), "t", []byte("false"), client.SchemaEnforce)
				case protocol.TooLarge:
					_, err = c.AlterTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingMaxMessageBytes, Value: 1024},
						{ID: protocol.SettingCompression, Value: uint64(protocol.CompressionNone)}})
				default:
					want = 1
				}
				require.NoError(t, err)
				armed.Store(true)
				_, err = move(t, c, queues.DeadMove{Back: true, Limit: 1})
				require.ErrorIs(t, err, code)
				require.Equal(t, want, runs.Load())
				require.Less(t, peeks.Load(), int32(10))
			})
		})
	}
}

func TestAnOrderedSubscriptionWithSeveralLanesIsRedriven(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		letters := slices.Repeat([]client.Message{letterOf(0, "any")}, 60)
		for i := 20; i < len(letters); i++ {
			letters[i].Lane = client.Critical
		}
		store(t, c, letters[:20], protocol.Setting{ID: protocol.SettingOrdered, Value: 1}, protocol.Setting{ID: protocol.SettingConsumerInFlight, Value: 8})
		publish(t, c, 3, "", letters[20:])
		mustMove(t, c, len(letters), queues.DeadMove{Back: true})
	})
}

func TestALetterThatFitsOnlyCompressedIsRedriven(t *testing.T) {
	for _, into := range []string{"", "t", "other"} {
		destination := cmp.Or(into, "t")
		testenv.Run(t, func(t *testing.T) {
			c := testenv.Start(t).Client()
			noise := rand.NewChaCha8([32]byte{})
			padded := func(random int) string {
				value := make([]byte, 3000)
				_, _ = noise.Read(value[:random]) // never fails
				return string(value)
			}
			want := []string{"first", padded(600), padded(600), padded(600), "last"} // no two fit one frame
			var letters []client.Message
			for _, value := range want {
				letters = append(letters, letterOf(0, value))
			}
			incompressible := padded(2000)
			store(t, c, append(letters, letterOf(0, incompressible)))
			_, err := c.EnsureTopic(t.Context(), "other")
			require.NoError(t, err)
			_, err = c.AlterTopic(t.Context(), destination, protocol.TopicSettings{{ID: protocol.SettingMaxMessageBytes, Value: 1024}})
			require.NoError(t, err)

			_, err = c.Redrive(t.Context(), "t.dlq", client.RedriveOptions{Into: into})
			if hasStoredThem := destination == "t"; hasStoredThem {
				require.NoError(t, err)
				want = append(want, incompressible)
			} else {
				require.ErrorIs(t, err, protocol.TooLarge)
			}
			var got []string
			for r, err := range c.Read(t.Context(), destination, client.From(protocol.Start), client.Until(protocol.End), client.IncludeQueueOnly()) {
				require.NoError(t, err)
				_, counted := r.Headers.Get(client.HeaderRedriven)
				require.True(t, counted)
				got = append(got, string(r.Value))
			}
			if into == "" {
				require.Equal(t, want, got)
			} else { // copies without a key are spread over the partitions
				require.ElementsMatch(t, want, got)
			}
		})
	}
}

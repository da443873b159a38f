package client_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

var compactedTopic = client.TopicCleanup(protocol.CleanupCompact)

// keyedTopic is the topic t, and a client that changes it.
type keyedTopic struct {
	t *testing.T
	c *client.Client
	p *client.Producer
}

func newKeyedTopic(t *testing.T, c *client.Client, opts ...client.TopicOption) *keyedTopic {
	t.Helper()
	k := &keyedTopic{t, c, producer(t, c)}
	k.ensure(opts...)
	return k
}

func (k *keyedTopic) ensure(opts ...client.TopicOption) {
	k.t.Helper()
	_, err := k.c.EnsureTopic(within(k.t), "t", opts...)
	require.NoError(k.t, err)
}

func (k *keyedTopic) send(m client.Message) {
	k.t.Helper()
	m.Topic = "t"
	_, err := k.p.Send(within(k.t), m)
	require.NoError(k.t, err)
}

func (k *keyedTopic) put(key, value string) {
	k.t.Helper()
	k.send(client.Message{Key: []byte(key), Value: []byte(value)})
}

func (k *keyedTopic) remove(key string) {
	k.t.Helper()
	k.send(client.Message{Key: []byte(key)})
}

// batch sends pairs of a key and a value in one frame. An empty value is a tombstone.
func (k *keyedTopic) batch(pairs ...string) {
	k.t.Helper()
	p := producer(k.t, k.c, client.Linger(time.Second))
	for i := 0; i < len(pairs); i += 2 {
		m := client.Message{Topic: "t", Key: []byte(pairs[i])}
		if pairs[i+1] != "" {
			m.Value = []byte(pairs[i+1])
		}
		require.NoError(k.t, p.Async(m, nil))
	}
	require.NoError(k.t, p.Close(within(k.t)))
}

// expireTombstones needs a delete_retention below a minute.
func (k *keyedTopic) expireTombstones() {
	for range 3 {
		k.compact()
		testenv.Sleep(time.Minute)
	}
}

// tableLog collects what a client logs.
type tableLog struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *tableLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *tableLog) count(s string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), s)
}

func (l *tableLog) logger() *slog.Logger { return slog.New(slog.NewTextHandler(l, nil)) }

func (k *keyedTopic) compact() {
	k.t.Helper()
	started, err := k.c.CompactTopic(within(k.t), "t", protocol.AllPartitions)
	require.NoError(k.t, err)
	_, err = k.c.AwaitCompaction(within(k.t), "t", started, nil)
	require.NoError(k.t, err)
}

// begin leaves a transaction with one message open.
func (k *keyedTopic) begin() *client.Transaction {
	k.t.Helper()
	p, err := k.c.NewTransactionalProducer(within(k.t), "editor")
	require.NoError(k.t, err)
	tx, err := p.Begin(within(k.t))
	require.NoError(k.t, err)
	k.t.Cleanup(func() { _ = p.Close(context.Background()) }) // the transaction may still be open
	_, err = tx.Send(within(k.t), client.Message{Topic: "t", Key: []byte("a"), Value: []byte("uncommitted")})
	require.NoError(k.t, err)
	return tx
}

func tableOf(t *testing.T, c *client.Client) *client.Table[[]byte] {
	t.Helper()
	table, err := c.Table(within(t), "t")
	require.NoError(t, err)
	t.Cleanup(table.Close)
	return table
}

// requireTable checks that a table is current, and that all of its methods agree on its contents.
func requireTable(t *testing.T, want map[string]string, table *client.Table[[]byte]) {
	t.Helper()
	_, err := table.Stale()
	require.NoError(t, err)
	got := map[string]string{}
	for key, value := range table.All() {
		got[key] = string(value)
		found, ok := table.Get(key)
		require.True(t, ok)
		require.Equal(t, value, found)
	}
	require.Equal(t, want, got)
	require.Equal(t, len(want), table.Len())
}

// cutOffClient returns a client, and a function that cuts it off from the broker or lets it connect again.
func cutOffClient(b *brokertest.Broker) (*client.Client, func(bool)) {
	var isCut atomic.Bool
	c := b.Client(client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
		if isCut.Load() {
			return nil, net.ErrClosed
		}
		return b.Dial(ctx, network, addr)
	}))
	return c, func(cut bool) {
		isCut.Store(cut)
		if cut {
			b.DropConnections()
		}
		testenv.Sleep(10 * time.Second)
	}
}

func TestReaderTellsOnceThatItHasCaughtUp(t *testing.T) {
	for name, tc := range map[string]struct {
		fill func(k *keyedTopic)
		want []string
	}{
		"empty":    {func(*keyedTopic) {}, nil},
		"messages": {func(k *keyedTopic) { k.put("a", "1"); k.put("b", "2"); k.put("c", "3") }, []string{"1", "2", "3"}},
		"aborted": {func(k *keyedTopic) {
			k.put("a", "1")
			require.NoError(k.t, k.begin().Abort(within(k.t)))
		}, []string{"1"}},
		"open": {func(k *keyedTopic) { k.put("a", "1"); k.begin() }, []string{"1"}},
		"compacted": {func(k *keyedTopic) {
			k.ensure(compactedTopic)
			k.put("a", "1")
			k.put("a", "2")
			k.compact()
		}, []string{"2"}},
		"trimmed": {func(k *keyedTopic) {
			k.put("a", "1")
			_, err := k.c.TrimTopic(within(k.t), "t", protocol.AllPartitions, protocol.End, false)
			require.NoError(k.t, err)
		}, nil},
		"a step for one queue": {func(k *keyedTopic) {
			k.put("a", "1")
			q, err := k.c.Queue("t", "w")
			require.NoError(k.t, err)
			for d, err := range q.Deliveries(within(k.t)) {
				require.NoError(k.t, err)
				require.NoError(k.t, d.Then(within(k.t), client.Message{Value: []byte("step")}))
				break
			}
		}, []string{"1"}},
	} {
		for _, partitions := range []int{1, 64} {
			runSubtest(t, fmt.Sprint(name, "/", partitions), func(t *testing.T) {
				b := testenv.Start(t)
				k := newKeyedTopic(t, b.Client(), client.TopicPartitions(partitions))
				tc.fill(k)
				ctx, stop := context.WithCancel(t.Context())
				defer stop()
				events := make(chan string, 16)
				go func() {
					for rec, err := range k.c.Read(ctx, "t", client.OnCaughtUp(func() { events <- "caught up" })) {
						if err == nil {
							events <- string(rec.Value)
						}
					}
				}()
				taken := func() (list []string) {
					for testenv.Sleep(3 * time.Second); len(events) > 0; {
						list = append(list, <-events)
					}
					return list
				}
				got := taken()
				if name == "open" {
					require.NotContains(t, got, "caught up")
					testenv.Sleep(time.Minute) // the transaction times out
					got = append(got, taken()...)
				}
				require.ElementsMatch(t, append(tc.want, "caught up"), got)
				require.Equal(t, "caught up", got[len(got)-1])
				k.put("a", "later")
				require.Equal(t, []string{"later"}, taken())
				b.DropConnections()
				k.put("a", "reconnected")
				require.Equal(t, []string{"reconnected"}, taken())
			})
		}
	}
}

func TestCaughtUpReaderFollowsAddedPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		k := newKeyedTopic(t, testenv.Start(t).Client())
		grow := client.OnCaughtUp(func() { k.ensure(client.TopicPartitions(2)) })
		timer := time.AfterFunc(30*time.Second, func() { k.send(client.Message{Partition: client.Partition(1)}) })
		defer timer.Stop()
		for rec, err := range k.c.Read(within(t), "t", grow, client.MaxRecords(1)) {
			require.NoError(t, err)
			require.EqualValues(t, 1, rec.Partition)
		}
		testenv.Sleep(time.Second)
		for _, err := range k.c.Read(within(t), "t", grow, client.Until(protocol.End)) {
			require.ErrorIs(t, err, protocol.BadRequest)
		}
	})
}

func TestReaderHasNotCaughtUpWithoutTheRecordThatReplacedOne(t *testing.T) {
	t.Run("in the middle", func(t *testing.T) { testReplacementIsRead(t, "30") })
	t.Run("before the stop", func(t *testing.T) { testReplacementIsRead(t, "39") })
}

func testReplacementIsRead(t *testing.T, key string) {
	testenv.Run(t, func(t *testing.T) {
		k := newKeyedTopic(t, testenv.Start(t).Client(), compactedTopic, client.TopicSegmentBytes(64<<10))
		for i := range 40 {
			k.put(fmt.Sprint(i), string(make([]byte, 30<<10)))
		}
		ctx, stop := context.WithCancel(within(t))
		defer stop()
		keys := map[string]bool{}
		var atCatchUp int
		caughtUp := client.OnCaughtUp(func() { atCatchUp = len(keys); stop() })
		for rec, err := range k.c.Read(ctx, "t", client.CreditBytes(64<<10), caughtUp) {
			if err != nil {
				break
			}
			if len(keys) == 0 {
				k.put(key, "replaced")
				k.compact()
			}
			keys[string(rec.Key)] = true
		}
		require.Equal(t, 40, atCatchUp)
	})
}

func TestTableLoadsAndFollowsAfterItsContextEnds(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		k := newKeyedTopic(t, b.Client(), compactedTopic, client.TopicPartitions(4))
		k.put("a", "1")
		k.put("a", "2")
		k.put("gone", "1")
		k.remove("gone")
		k.put("", "")
		k.send(client.Message{Value: []byte("no key")})
		ctx, cancel := context.WithCancel(within(t))
		table, err := k.c.Table(ctx, "t")
		require.NoError(t, err)
		cancel()
		requireTable(t, map[string]string{"a": "2", "": ""}, table)
		_, ok := table.Get("gone")
		require.False(t, ok)

		k.remove("a")
		k.put("gone", "back")
		b.Restart(false)
		k.put("b", "1")
		testenv.Sleep(5 * time.Second)
		requireTable(t, map[string]string{"gone": "back", "b": "1", "": ""}, table)

		table.Close()
		table.Close()
		_, err = table.Stale()
		require.ErrorIs(t, err, client.ErrClosed)
		require.Equal(t, 3, table.Len())

		table = tableOf(t, k.c)
		require.NoError(t, k.c.Close())
		testenv.Sleep(time.Second)
		_, err = table.Stale()
		require.ErrorIs(t, err, client.ErrClosed)
	})
}

func TestTableSaysWhyItCannotLoad(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := guarded(t)
		root := b.Client(client.User("root", "root's"))
		_, err := root.Table(within(t), "t")
		require.ErrorIs(t, err, protocol.UnknownTopic)
		_, err = root.Table(within(t), "no name")
		require.ErrorIs(t, err, protocol.BadName)

		newKeyedTopic(t, root, compactedTopic).put("a", "1")
		password := "app's"
		_, err = root.PutUser(t.Context(), "app", access.UserChange{New: true, Password: &password})
		require.NoError(t, err)
		app := b.Client(client.User("app", password))
		_, err = app.Table(within(t), "t")
		require.ErrorIs(t, err, protocol.Denied)
		read := access.RightsOf(protocol.RightRead)
		require.NoError(t, root.PutRule(t.Context(),
			access.Rule{Name: "app", Resource: access.ResourceTopic, Pattern: "t", Rights: read}))
		requireTable(t, map[string]string{"a": "1"}, tableOf(t, app))

		_, err = root.EnsureTopic(t.Context(), "events")
		require.NoError(t, err)
		require.NoError(t, root.PutRule(t.Context(),
			access.Rule{Name: "app", Resource: access.ResourceTopic, Pattern: "events", Rights: read}))
		_, err = app.Table(within(t), "events")
		require.ErrorContains(t, err, "is not compacted")

		b.Stop()
		_, err = app.Table(within(t), "t")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "refused")
	})
}

func TestTableHasTheNewestValueOfAKeyThatMoved(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var log tableLog
		b := testenv.Start(t)
		k := newKeyedTopic(t, b.Client(), client.TopicPartitions(2), client.TopicRetention(0))
		table := tableOf(t, b.Client(client.Logger(log.logger())))
		send := func(partition uint32, key string, value []byte) {
			testenv.Sleep(time.Millisecond)
			k.send(client.Message{Partition: client.Partition(partition), Key: []byte(key), Value: value})
		}
		send(0, "up", []byte("old"))
		send(1, "down", []byte("old"))
		send(0, "deleted above", []byte("old"))
		send(1, "deleted below", []byte("old"))
		k.ensure(client.TopicPartitions(3))
		testenv.Sleep(20 * time.Second)
		require.Zero(t, log.count("several partitions"))
		send(2, "up", []byte("new"))
		send(0, "down", []byte("new"))
		send(2, "deleted above", nil)
		send(0, "deleted below", nil)
		testenv.Sleep(time.Second)
		want := map[string]string{"up": "new", "down": "new"}
		requireTable(t, want, table)
		require.Equal(t, 1, log.count("several partitions"))
		requireTable(t, want, tableOf(t, b.Client(client.Logger(log.logger()))))
		require.Equal(t, 2, log.count("several partitions"))
	})
}

func TestTableRefusesATopicThatLosesKeys(t *testing.T) {
	forever := client.TopicRetention(0)
	both := client.TopicCleanup(protocol.CleanupCompact | protocol.CleanupDelete)
	for name, tc := range map[string]struct {
		opts    []client.TopicOption
		refused bool
	}{
		"default":        {nil, true},
		"size limit":     {[]client.TopicOption{forever, client.TopicRetentionBytes(1 << 30)}, true},
		"no limit":       {[]client.TopicOption{forever}, false},
		"compact,delete": {[]client.TopicOption{both}, false},
	} {
		runSubtest(t, name, func(t *testing.T) {
			k := newKeyedTopic(t, testenv.Start(t).Client(), tc.opts...)
			k.put("a", "1")
			if tc.refused {
				_, err := k.c.Table(within(t), "t")
				require.ErrorIs(t, err, protocol.BadRequest)
				require.ErrorContains(t, err, "millrace topics set t cleanup=compact")
				k.ensure(compactedTopic)
			}
			requireTable(t, map[string]string{"a": "1"}, tableOf(t, k.c))
		})
	}
}

func TestTableContinuesItsLoadUnlessATombstoneMayHaveExpired(t *testing.T) {
	for name, expires := range map[string]bool{"brief": false, "long": true} {
		runSubtest(t, name, func(t *testing.T) {
			b := testenv.Start(t)
			k := newKeyedTopic(t, b.Client(), compactedTopic, client.TopicDeleteRetention(50*time.Second))
			const keys = 50
			for i := range keys {
				k.put(fmt.Sprint(i), string(make([]byte, 256<<10))) // more than the reader's credit in all
			}
			k.put("last", "1")
			k.put("last", "2")
			k.compact()
			var log tableLog
			c := b.Client(client.Logger(log.logger()))
			decoded := 0
			interrupting := client.NewCodec(nil, func([]byte) (int, error) {
				if decoded++; decoded > 1 {
					return 0, nil
				}
				b.DropConnections()
				if expires {
					k.remove("0")
					k.put("last", "3")
					k.expireTombstones()
				}
				return 0, nil
			})
			table, err := interrupting.Table(t.Context(), c, "t")
			require.NoError(t, err)
			table.Close()
			_, kept := table.Get("0")
			require.Equal(t, !expires, kept)
			require.Equal(t, expires, decoded > keys+1)
			require.Equal(t, expires, log.count("loads its topic again") == 1)
		})
	}
}

func TestTableLoadsAgainForAnAbortOnlyAfterALongOutage(t *testing.T) {
	for outage, loads := range map[time.Duration]int32{time.Second: 1, 10 * time.Minute: 2} {
		runSubtest(t, outage.String(), func(t *testing.T) {
			b := testenv.Start(t)
			k := newKeyedTopic(t, b.Client(), compactedTopic, client.TopicDeleteRetention(10*time.Minute))
			k.put("a", "1")
			c, cut := cutOffClient(b)
			var decoded atomic.Int32
			counting := client.NewCodec(nil, func([]byte) (int32, error) { return decoded.Add(1), nil })
			table, err := counting.Table(within(t), c, "t")
			require.NoError(t, err)
			defer table.Close()
			cut(true)
			require.NoError(t, k.begin().Abort(within(t)))
			testenv.Sleep(outage)
			cut(false)
			_, err = table.Stale()
			require.NoError(t, err)
			require.Equal(t, loads, decoded.Load())
		})
	}
}

func TestTableForgetsKeysWhoseTombstonesItMissed(t *testing.T) {
	value := strings.Repeat("compressible", 500)
	singly := func(k *keyedTopic) {
		k.remove("a")
		k.put("b", value)
	}
	batched := func(opts ...client.TopicOption) func(*keyedTopic) {
		return func(k *keyedTopic) {
			k.ensure(opts...)
			k.batch("a", "", "b", value)
			k.expireTombstones()
			for f, err := range raw.Of(k.c).Frames(within(k.t), "t", client.From(protocol.At(1)), client.Until(protocol.End)) {
				require.NoError(k.t, err)
				require.EqualValues(k.t, 2, f.Header().RecordCount(), "no gap lies before the frame")
			}
		}
	}
	for name, lose := range map[string]func(k *keyedTopic){
		"compacted": func(k *keyedTopic) {
			singly(k)
			k.expireTombstones()
		},
		"plain batch":   batched(),
		"LZ4 batch":     batched(client.TopicCompression(protocol.CompressionLZ4)),
		"DEFLATE batch": batched(client.TopicCompress(true)),
		"trimmed": func(k *keyedTopic) {
			singly(k)
			_, err := k.c.TrimTopic(within(k.t), "t", 0, protocol.At(2), false)
			require.NoError(k.t, err)
		},
		"created again": func(k *keyedTopic) {
			require.NoError(k.t, k.c.DeleteTopic(within(k.t), "t"))
			k.ensure(compactedTopic)
			k.p = producer(k.t, k.c)
			k.put("b", "0")
			k.put("b", value)
		},
	} {
		runSubtest(t, name, func(t *testing.T) {
			b := testenv.Start(t)
			k := newKeyedTopic(t, b.Client(), compactedTopic, client.TopicDeleteRetention(time.Second))
			k.put("a", "1")
			c, cut := cutOffClient(b)
			table := tableOf(t, c)
			cut(true)
			lose(k)
			for rec, err := range k.c.Read(within(t), "t", client.Until(protocol.End)) {
				require.NoError(t, err)
				require.Equal(t, "b", string(rec.Key), "the tombstone is gone")
			}
			age, err := table.Stale()
			require.ErrorIs(t, err, net.ErrClosed)
			require.Positive(t, age)
			require.Equal(t, 1, table.Len(), "a stale table keeps its contents")
			cut(false)
			requireTable(t, map[string]string{"b": value}, table)
		})
	}
}

func TestTableWaitsForItsDeletedTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		k := newKeyedTopic(t, b.Client(), compactedTopic, client.TopicPartitions(4))
		k.put("a", "1")
		table := tableOf(t, b.Client(client.Logger(slog.New(slog.NewTextHandler(io.Discard, nil)))))
		require.NoError(t, k.c.DeleteTopic(within(t), "t"))
		testenv.Sleep(time.Minute)
		_, err := table.Stale()
		require.ErrorIs(t, err, protocol.UnknownTopic)
		newKeyedTopic(t, k.c, compactedTopic).put("b", "1")
		testenv.Sleep(5 * time.Second)
		requireTable(t, map[string]string{"b": "1"}, table)
	})
}

func TestTableIsNotLoadedAgainWhileItMissesNothing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		k := newKeyedTopic(t, b.Client(), compactedTopic)
		var decoded atomic.Int32
		counting := client.NewCodec(nil, func([]byte) (int32, error) { return decoded.Add(1), nil })
		table, err := counting.Table(within(t), k.c, "t")
		require.NoError(t, err)
		defer table.Close()
		for range 3 {
			k.put("a", "1")
			k.put("a", "2")
			require.NoError(t, k.begin().Abort(within(t)))
			testenv.Sleep(time.Second)
			k.compact()
			b.DropConnections()
			testenv.Sleep(5 * time.Second)
		}
		require.EqualValues(t, 6, decoded.Load())
	})
}

func TestTableSurvivesFailovers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		cluster := clustertest.Start(t)
		k := newKeyedTopic(t, cluster.Client(), compactedTopic, client.TopicPartitions(6))
		cluster.Settle()
		table := tableOf(t, cluster.Client())
		want := map[string]string{}
		for i, node := range cluster.Nodes {
			node.Kill()
			for key := range 12 {
				want[fmt.Sprint(key)] = fmt.Sprint(i)
				k.put(fmt.Sprint(key), fmt.Sprint(i))
			}
			requireTable(t, want, tableOf(t, k.c))
			testenv.Sleep(10 * time.Second)
			requireTable(t, want, table)
			node.Start()
			cluster.Settle()
		}
	})
}

func TestTableKeepsItsValuesWhileItFreesMemory(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		k := newKeyedTopic(t, testenv.Start(t).Client(), compactedTopic, client.TopicPartitions(2))
		table := tableOf(t, k.c)
		want := map[string]string{}
		var first map[string][]byte
		for round := range 4 {
			for i := range 2500 {
				key, value := fmt.Sprint(i), fmt.Sprintf("%0500d", round)
				m := client.Message{Topic: "t", Key: []byte(key), Value: []byte(value)}
				want[key] = value
				if i%4 < round {
					m.Value = nil
					delete(want, key)
				}
				require.NoError(t, k.p.Async(m, nil))
			}
			require.NoError(t, k.p.Flush(within(t)))
			testenv.Sleep(time.Second)
			requireTable(t, want, table)
			if round == 0 {
				first = maps.Collect(table.All())
			}
		}
		requireTable(t, want, tableOf(t, k.c))
		for _, value := range first {
			require.Equal(t, fmt.Sprintf("%0500d", 0), string(value))
		}
	})
}

func TestTableIsStaleWhileOnePartitionIsUnreadable(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var fault partitionFault
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
			o.JournalBytes = -1
			o.FS = vfs.Fault(o.FS, fault.read)
		}})
		k := newKeyedTopic(t, b.Client(), compactedTopic, client.TopicPartitions(2))
		c, cut := cutOffClient(b)
		table := tableOf(t, c)
		cut(true)
		for _, key := range "abcdefgh" {
			k.put(string(key), "1")
		}
		k.put("large", string(undeliverable))
		fault.on.Store(true)
		cut(false)
		testenv.Sleep(12 * time.Second)
		require.Positive(t, table.Len(), "the other partition is read")
		_, err := table.Stale()
		require.Error(t, err)
	})
}

// mutedConn drops what arrives while muted is set, like a network that loses packets.
type mutedConn struct {
	net.Conn
	muted *atomic.Bool
}

func (c mutedConn) Read(p []byte) (int, error) {
	for {
		n, err := c.Conn.Read(p)
		if err != nil || !c.muted.Load() {
			return n, err
		}
	}
}

func TestTableCountsASilentOutageFromItsStart(t *testing.T) {
	runSubtest(t, "noticed by pings", func(t *testing.T) { testSilentOutage(t, 0) })
	runSubtest(t, "noticed by a request", func(t *testing.T) { testSilentOutage(t, 1) })
}

func testSilentOutage(t *testing.T, messages int) {
	b := testenv.Start(t)
	k := newKeyedTopic(t, b.Client(), compactedTopic)
	for range messages {
		k.put("a", "1")
	}
	var muted atomic.Bool
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := b.Dial(ctx, network, addr)
		return mutedConn{conn, &muted}, err
	}
	table := tableOf(t, b.Client(client.Dialer(dial)))

	muted.Store(true)
	testenv.Sleep(time.Minute)
	staleFor, err := table.Stale()
	muted.Store(false)
	require.Error(t, err)
	require.InDelta(t, 60, staleFor.Seconds(), 5, "in virtual time")
}

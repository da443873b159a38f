package integration

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/partition/cron"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// The clock of a test starts at midnight, so an interval of n seconds fires n seconds later.
var midnight = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

func createScheduleTopic(t *testing.T, c *client.Client, options ...client.TopicOption) {
	t.Helper()
	_, err := c.EnsureTopic(t.Context(), "jobs", options...)
	require.NoError(t, err)
}

func put(t *testing.T, c *client.Client, s client.Cron) client.CronResult {
	t.Helper()
	s.Topic = "jobs"
	result, err := c.PutCron(t.Context(), s)
	require.NoError(t, err)
	return result
}

func describe(t *testing.T, c *client.Client, name string) client.CronInfo {
	t.Helper()
	info, err := c.DescribeCron(t.Context(), "jobs", name, 2)
	require.NoError(t, err)
	return info
}

// keyFor returns a key that is routed to a partition.
func keyFor(partition, of uint32) []byte {
	for i := 0; ; i++ {
		if key := fmt.Append(nil, i); protocol.KeyHashMurmur2.Partition(key, of) == partition {
			return key
		}
	}
}

func records(t *testing.T, c *client.Client) (list []*client.Record) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for r, err := range c.Read(ctx, "jobs", client.From(protocol.Start), client.Until(protocol.End)) {
		require.NoError(t, err)
		list = append(list, r.Clone())
	}
	return list
}

// occurrence returns the schedule of a message and its time in seconds after midnight.
func occurrence(t *testing.T, headers protocol.Headers) (string, int) {
	name, _ := headers.Get(client.HeaderCronName)
	text, _ := headers.Get(client.HeaderCronTime)
	when, err := time.Parse(time.RFC3339, string(text))
	require.NoError(t, err)
	return string(name), int(when.Sub(midnight) / time.Second)
}

// published returns the times in the topic by schedule, in the order of the log.
func published(t *testing.T, c *client.Client) map[string][]int {
	t.Helper()
	times := map[string][]int{}
	for _, r := range records(t, c) {
		name, second := occurrence(t, r.Headers)
		times[name] = append(times[name], second)
	}
	return times
}

// requireEverySecond checks that times has each second once, from its first to at least until.
func requireEverySecond(t *testing.T, times []int, first, until int, about ...any) {
	t.Helper()
	var want []int
	for s := first; s <= until || len(want) < len(times); s++ {
		want = append(want, s)
	}
	require.Equal(t, want, times, about...)
}

func stat(b *broker.Broker, name string) uint64 {
	stats := b.Stats()
	return stats[slices.IndexFunc(stats, func(s protocol.Stat) bool { return s.Name == name })].Value
}

func TestLifeOfASchedule(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c, ctx := b.Client(), t.Context()
		s := client.Cron{Topic: "jobs", Name: "s", Every: 2 * time.Second, Key: keyFor(2, 4), Value: []byte("run"), Lane: client.High,
			Headers: []client.Header{{Name: "h", Value: []byte("v")}}}
		_, err := c.PutCron(ctx, s)
		require.ErrorIs(t, err, protocol.UnknownTopic)
		createScheduleTopic(t, c, client.TopicPartitions(4))
		require.True(t, put(t, c, s).Created)
		testenv.Sleep(3 * time.Second)
		require.False(t, put(t, c, s).Changed)
		testenv.Sleep(2 * time.Second)

		r := records(t, c)[0]
		require.Equal(t, client.Message{Lane: client.High, Key: s.Key, Value: s.Value, Headers: append(s.Headers,
			client.Header{Name: "x-cron-name", Value: []byte("s")}, client.Header{Name: "x-cron-time", Value: []byte("2000-01-01T00:00:02Z")})}, r.Forward(""))
		require.EqualValues(t, 2, r.Partition)
		want := client.CronInfo{Cron: s, Partition: 2, Fired: 2, Last: midnight.Add(4 * time.Second),
			Next: []time.Time{midnight.Add(6 * time.Second), midnight.Add(8 * time.Second)}}
		want.Every, want.Expression, want.Zone = 0, "@every 2s", "UTC"
		require.Equal(t, want, describe(t, c, "s"))
		require.False(t, put(t, c, want.Cron).Changed)
		for e, err := range c.Trace(ctx, "jobs", protocol.Trace{Partition: 2}) {
			require.NoError(t, err)
			require.Equal(t, protocol.TracePublished, e.Kind)
			break
		}

		_, err = c.PauseCron(ctx, "jobs", "s")
		require.NoError(t, err)
		b.Restart(true)
		testenv.Sleep(time.Until(midnight.Add(9 * time.Second)))
		require.True(t, put(t, c, s).Paused)
		_, err = c.ResumeCron(ctx, "jobs", "s")
		require.NoError(t, err)
		testenv.Sleep(2 * time.Second)
		require.EqualValues(t, 1, stat(b.Broker, "cron_schedules"))
		require.EqualValues(t, 1, stat(b.Broker, "cron_published"))

		require.NoError(t, c.DeleteCron(ctx, "jobs", "s"))
		b.Restart(false)
		testenv.Sleep(4 * time.Second)
		require.Equal(t, map[string][]int{"s": {2, 4, 10}}, published(t, c))
		require.ErrorIs(t, c.DeleteCron(ctx, "jobs", "s"), protocol.UnknownCron)

		put(t, c, s)
		require.NoError(t, c.DeleteTopic(ctx, "jobs"))
		createScheduleTopic(t, c)
		testenv.Sleep(4 * time.Second)
		require.Empty(t, records(t, c))
		require.Zero(t, stat(b.Broker, "cron_schedules"))
	})
}

func TestInvalidDefinitionsAreRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		createScheduleTopic(t, c, client.TopicMaxMessageBytes(2000))
		for _, bad := range []struct {
			client.Cron
			code protocol.Code
		}{
			{client.Cron{Name: "a b", Every: time.Hour}, protocol.BadName},
			{client.Cron{Name: "s"}, protocol.BadRequest},
			{client.Cron{Name: "s", Every: time.Hour, Expression: "@daily"}, protocol.BadRequest},
			{client.Cron{Name: "s", Every: 60}, protocol.BadRequest},
			{client.Cron{Name: "s", Every: -time.Hour}, protocol.BadRequest},
			{client.Cron{Name: "s", Expression: "0 0 30 2 *"}, protocol.BadRequest},
			{client.Cron{Name: "s", Every: time.Hour, Missed: 3}, protocol.BadRequest},
			{client.Cron{Name: "s", Every: time.Hour, Headers: []client.Header{{Name: client.HeaderCronTime}}}, protocol.BadRequest},
			{client.Cron{Name: "s", Every: time.Hour, Value: make([]byte, 1990)}, protocol.TooLarge},
			{client.Cron{Name: "s", Every: time.Hour, Value: make([]byte, 1<<17)}, protocol.TooLarge},
		} {
			bad.Topic = "jobs"
			_, err := c.PutCron(t.Context(), bad.Cron)
			require.ErrorIs(t, err, bad.code, "%.200v", bad.Cron)
		}
		for info, err := range c.Crons(t.Context(), "jobs") {
			require.Fail(t, "nothing was stored", "%v %v", info, err)
		}
	})
}

func TestAKeyFollowsTheTopicWhenItGainsPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		createScheduleTopic(t, c)
		put(t, c, client.Cron{Name: "s", Every: 2 * time.Second, Key: keyFor(5, 8), Value: []byte{}})
		testenv.Sleep(3 * time.Second)
		_, err := c.AlterTopic(t.Context(), "jobs", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 8}})
		require.NoError(t, err)
		testenv.Sleep(2 * time.Second)
		partitions := map[int]uint32{}
		for _, r := range records(t, c) {
			_, second := occurrence(t, r.Headers)
			partitions[second] = r.Partition
		}
		require.Equal(t, map[int]uint32{2: 0, 4: 5}, partitions)
	})
}

func TestARefusedOccurrenceWaits(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		createScheduleTopic(t, c, client.TopicPartitions(2), client.TopicRequireSubscription(true))
		put(t, c, client.Cron{Name: "s", Every: time.Second, Key: keyFor(1, 2), Value: []byte{}})
		testenv.Sleep(2 * time.Second)
		b.Restart(true)
		testenv.Sleep(2 * time.Second)
		info := describe(t, c, "s")
		require.Contains(t, info.Problem, "NO_DESTINATION")
		require.Equal(t, midnight.Add(time.Second), info.Pending)
		require.EqualValues(t, 1, stat(b.Broker, "cron_blocked"))

		_, err := c.CreateSubscription(t.Context(), "jobs", protocol.SubscriptionSpec{Name: "workers"}, false)
		require.NoError(t, err)
		testenv.Sleep(2 * time.Second)
		b.DiskFull(true)
		testenv.Sleep(3 * time.Second)
		b.DiskFull(false)
		testenv.Sleep(3 * time.Second)
		requireEverySecond(t, published(t, c)["s"], 1, 11)
		require.Zero(t, stat(b.Broker, "cron_blocked"))
	})
}

func TestAFullBacklogDelaysOccurrences(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		createScheduleTopic(t, c, client.TopicMaxBacklog(2))
		_, err := c.CreateSubscription(t.Context(), "jobs", protocol.SubscriptionSpec{Name: "workers"}, false)
		require.NoError(t, err)
		put(t, c, client.Cron{Name: "s", Every: time.Second, Value: []byte{}})
		testenv.Sleep(5 * time.Second)
		require.Equal(t, []int{1, 2}, published(t, c)["s"])
		require.Contains(t, describe(t, c, "s").Problem, "max_backlog")

		createScheduleTopic(t, c, client.TopicMaxBacklog(100))
		testenv.Sleep(2 * time.Second)
		requireEverySecond(t, published(t, c)["s"], 1, 7)
	})
}

func TestProducersCannotStarveAnOccurrence(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, ctx := testenv.Start(t).Client(), t.Context()
		createScheduleTopic(t, c, client.TopicMaxBacklog(1))
		producer, err := c.NewProducer(client.FailOnBacklog())
		require.NoError(t, err)
		refill := func() {
			_, err := c.TrimTopic(ctx, "jobs", protocol.AllPartitions, protocol.End, false)
			require.NoError(t, err)
			_, err = producer.Send(ctx, client.Message{Topic: "jobs", Value: []byte("x")})
			require.NoError(t, err)
		}
		refill()
		put(t, c, client.Cron{Name: "s", Every: 2 * time.Second, Value: []byte{}})
		testenv.Sleep(3500 * time.Millisecond)
		require.Len(t, records(t, c), 1)

		refill() // takes the room between two retries
		testenv.Sleep(5 * time.Second)
		list := records(t, c)
		require.Len(t, list, 2, "the next occurrence waits again")
		_, second := occurrence(t, list[1].Headers)
		require.Equal(t, 2, second)
	})
}

func TestAdvanceFiresEveryOccurrence(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		createScheduleTopic(t, c, client.TopicPartitions(3))
		put(t, c, client.Cron{Name: "s", Expression: "0 9 * * *", Zone: "Europe/Berlin", Value: []byte{}})
		b.Advance(72 * time.Hour)
		require.Equal(t, []int{8 * 3600, 32 * 3600, 56 * 3600}, published(t, c)["s"])
	})
}

// Guarantee: a schedule publishes each occurrence once, with the rights and quota of its owner.
func TestClockJumps(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var jump atomic.Int64
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
			o.Elapsed = func() int64 { return time.Now().UnixNano() }
			o.Now = func() int64 { return o.Elapsed() + jump.Load() }
		}})
		c := b.Client()
		createScheduleTopic(t, c)
		put(t, c, client.Cron{Name: "s", Expression: "@hourly", Value: []byte{}})
		for _, step := range []struct {
			to      time.Duration
			blocked uint64
			want    []int
		}{
			{210 * time.Minute, 0, []int{3 * 3600}},
			{2 * time.Hour, 1, []int{3 * 3600}},
			{3 * time.Hour, 0, []int{3 * 3600}},
			{4 * time.Hour, 0, []int{3 * 3600, 4 * 3600}},
		} {
			jump.Store(int64(step.to))
			testenv.Sleep(time.Second)
			require.Equal(t, step.want, published(t, c)["s"], step.to)
			require.Equal(t, step.blocked, stat(b.Broker, "cron_blocked"), step.to)
		}
		require.EqualValues(t, 2, stat(b.Broker, "cron_skipped"))
	})
}

// TestCleanupKeepsSchedulesAndRepeatsNothing removes the definition and the last message from the logs before a crash.
func TestCleanupKeepsSchedulesAndRepeatsNothing(t *testing.T) {
	for _, cleanup := range []string{"retention", "trim", "compaction"} {
		t.Run(cleanup, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				c, ctx := b.Client(), t.Context()
				createScheduleTopic(t, c, append(map[string][]client.TopicOption{
					"retention":  {client.TopicRetention(time.Minute), client.TopicSegmentAge(time.Minute)},
					"compaction": {client.TopicCleanup(protocol.CleanupCompact), client.TopicDeleteRetention(time.Second)},
				}[cleanup], client.TopicPartitions(2))...)
				s := client.Cron{Name: "s", Expression: "@hourly", Key: keyFor(1, 2), Value: []byte("old")}
				put(t, c, s)
				s.Value = []byte("new")
				put(t, c, s)
				put(t, c, client.Cron{Name: "removed", Expression: "@hourly"})
				require.NoError(t, c.DeleteCron(ctx, "jobs", "removed"))
				b.Advance(2 * time.Hour)
				var left []int
				for range 3 {
					b.Advance(2 * time.Minute)
					switch cleanup {
					case "trim":
						_, err := c.TrimTopic(ctx, "jobs", protocol.AllPartitions, protocol.End, false)
						require.NoError(t, err)
					case "compaction":
						started, err := c.CompactTopic(ctx, "jobs", protocol.AllPartitions)
						require.NoError(t, err)
						_, err = c.AwaitCompaction(ctx, "jobs", started, nil)
						require.NoError(t, err)
						left = []int{2 * 3600}
					}
				}
				require.Equal(t, left, published(t, c)["s"])
				require.Equal(t, 2*len(left), cronRecords(t, b.Broker), "compaction keeps the newest CRON and CRON_FIRE")

				b.Restart(false)
				b.Advance(0)
				require.Equal(t, left, published(t, c)["s"])
				b.Advance(midnight.Add(3 * time.Hour).Sub(b.Now()))
				require.Equal(t, map[string][]int{"s": append(left, 3*3600)}, published(t, c))
				require.Equal(t, "new", string(records(t, c)[len(left)].Value))
				require.EqualValues(t, 3, describe(t, c, "s").Fired)
			})
		})
	}
}

func cronRecords(t *testing.T, b *broker.Broker) (n int) {
	topic, err := b.Topic("jobs")
	require.NoError(t, err)
	p := topic.Partitions()[cron.Partition].Core
	require.NoError(t, p.Log().Replay(0, func(f protocol.Frame) error {
		if strings.HasPrefix(f.Opcode().String(), "CRON") {
			n++
		}
		return nil
	}))
	return n
}

// TestPowerCutAtEveryDiskOperation takes an image of the disk before each write and sync while schedules fire, and
// starts a broker on it.
func TestPowerCutAtEveryDiskOperation(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		open := func(disk vfs.FS) *broker.Broker {
			b, err := broker.Open(broker.Options{FS: disk, Now: func() int64 { return time.Now().UnixNano() }})
			require.NoError(t, err)
			return b
		}
		var armed atomic.Bool
		var seed atomic.Uint64
		disk, images := vfs.NewMem(), make(chan *vfs.Mem, 1000)
		b := open(vfs.Fault(disk, func(op vfs.Op) error {
			if armed.Load() && (op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev || op.Kind == vfs.OpSync) {
				if n := seed.Add(1); int(n)%soak.Step(2) == 0 {
					images <- disk.CrashClean()
					images <- disk.Crash(rand.New(rand.NewPCG(n, 0)))
				}
			}
			return nil
		}))
		topic, err := b.Create("jobs", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
		require.NoError(t, err)
		schedules := topic.Partitions()[cron.Partition].Cron()
		for n := range uint32(2) {
			_, err := schedules.Put(t.Context(), &cronwire.Spec{Name: fmt.Sprint(n), Expression: "@every 1s", HasKey: true, Key: string(keyFor(n, 2))}, "")
			require.NoError(t, err)
		}
		armed.Store(true)
		testenv.Sleep(2 * time.Second)
		armed.Store(false)
		require.NoError(t, b.Close())
		require.NotEmpty(t, images)

		var brokers []*broker.Broker
		for len(images) > 0 {
			brokers = append(brokers, open(<-images))
		}
		testenv.Sleep(1500 * time.Millisecond)
		for i, b := range brokers {
			topic, err := b.Topic("jobs")
			require.NoError(t, err)
			for _, p := range topic.Partitions() {
				require.Equal(t, []int{1, 2, 3}, timesIn(t, p), "image %d, partition %d", i, p.Number())
			}
			require.NoError(t, b.Close())
		}
	})
}

func timesIn(t *testing.T, p *broker.Partition) (times []int) {
	cursor, err := p.Reader().Stretch(false).Seek(0)
	require.NoError(t, err)
	var frames bytes.Buffer
	for {
		section, err := p.Reader().Next(&cursor, protocol.NoStop, 1<<20)
		require.NoError(t, err)
		if section.Size == 0 {
			break
		}
		_, err = frames.ReadFrom(io.NewSectionReader(section.File(), section.Pos(), section.Size))
		section.Release()
		require.NoError(t, err)
	}
	for frames.Len() > 0 {
		f := protocol.Frame(frames.Next(int(protocol.HeaderOf(frames.Bytes()).FrameSize())))
		for it := protocol.Records(f); it.Next(); {
			_, second := occurrence(t, it.Record.Headers)
			times = append(times, second)
		}
	}
	return times
}

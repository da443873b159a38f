package replay

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/test/testenv"
)

// outcome is the exit code and output of a command.
type outcome struct {
	code           cli.ExitCode
	stdout, stderr string
}

func talk(ctx context.Context, b *brokertest.Broker, args ...string) outcome {
	var stdout, stderr bytes.Buffer
	code := cli.Run(ctx, []cli.Command{Replay}, append([]string{"replay"}, args...), cli.World{Env: []string{"MILLRACE_ADDR=" + b.Addr()},
		Stdin: strings.NewReader(""), Stdout: &stdout, Stderr: &stderr, Now: time.Now, Dialer: b.Dial})
	return outcome{code, stdout.String(), stderr.String()}
}

// must replays without a failure.
func must(t *testing.T, b *brokertest.Broker, args ...string) (f facts) {
	t.Helper()
	got := talk(t.Context(), b, append(args, "-o", "json")...)
	require.Equal(t, cli.ExitOK, got.code, "%v: %s", args, got.stderr)
	require.NoError(t, json.Unmarshal([]byte(got.stdout), &f))
	return f
}

func open(t *testing.T, b *brokertest.Broker) *client.Client {
	t.Helper()
	cl, err := client.Open(t.Context(), b.Addr(), client.Dialer(b.Dial))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cl.Close()) })
	return cl
}

func made(t *testing.T, cl *client.Client, name string, settings ...protocol.Setting) {
	t.Helper()
	_, err := cl.CreateTopic(t.Context(), name, settings, false)
	require.NoError(t, err)
}

func partitions(n uint64) protocol.Setting {
	return protocol.Setting{ID: protocol.SettingPartitions, Value: n}
}

func send(t *testing.T, cl *client.Client, list ...client.Message) {
	t.Helper()
	p, err := cl.NewProducer(client.MaxInFlight(1))
	require.NoError(t, err)
	for _, m := range list {
		require.NoError(t, p.Async(m, nil))
	}
	require.NoError(t, p.Close(t.Context()))
}

// records reads a topic to its end.
func records(t *testing.T, cl *client.Client, topic string) (list []*client.Record) {
	t.Helper()
	for r, err := range cl.Read(t.Context(), topic, client.Until(protocol.End)) {
		require.NoError(t, err)
		list = append(list, r.Clone())
	}
	return list
}

// described holds the parts of a message that a replay preserves, without its position.
func described(r *client.Record) string {
	text := fmt.Sprintf("%q=%q nil %v %v %v", r.Key, r.Value, r.Key == nil, r.Value == nil, r.Lane)
	for name, value, rest, ok := r.Headers.Next(); ok; name, value, rest, ok = rest.Next() {
		text += fmt.Sprintf(" %s:%s", name, value)
	}
	return text
}

func TestReplayPreservesMessagesAndRecordsTheirOrigin(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		cl := open(t, b)
		made(t, cl, "t", partitions(3))
		send(t, cl,
			client.Message{Topic: "t", Key: []byte("k"), Value: []byte("v"), Headers: []client.Header{{Name: "a", Value: []byte("1")}, {Name: "a", Value: nil}}},
			client.Message{Topic: "t", Key: []byte("k")}, // a tombstone
			client.Message{Topic: "t", Key: []byte{}, Value: []byte{}, Partition: client.Partition(1)},
			client.Message{Topic: "t", Value: []byte("high"), Lane: client.High, Partition: client.Partition(2)},
			client.Message{Topic: "t", Value: []byte("short"), TTL: time.Millisecond, Partition: client.Partition(2)},
			client.Message{Topic: "t", Value: []byte("long"), TTL: time.Hour, Partition: client.Partition(2)},
			client.Message{Topic: "t", Value: []byte("later"), Delay: time.Hour})
		testenv.Sleep(time.Second)
		dry := must(t, b, "t", "--into", "u", "--dry-run")
		_, err := cl.DescribeTopic(t.Context(), "u")
		require.ErrorIs(t, err, protocol.UnknownTopic)
		f := must(t, b, "t", "--into", "u")
		require.EqualValues(t, 6, f.Records)
		require.Equal(t, f.Records, dry.Records)
		require.Equal(t, f.Bytes, dry.Bytes)

		var want, got []string
		for _, r := range records(t, cl, "t") {
			want = append(want, fmt.Sprintf("%s %s:%s/%d@%d", described(r), header, r.Topic, r.Partition, r.Offset))
		}
		for _, r := range records(t, cl, "u") {
			got = append(got, described(r))
			if r.Key == nil {
				a, ok := origin(r.Headers)
				require.True(t, ok)
				require.Equal(t, a.Partition, r.Partition, "messages without a key stay in their partition")
			} else {
				require.Equal(t, protocol.KeyHashMurmur2.Partition(r.Key, 3), r.Partition)
			}
		}
		slices.Sort(want)
		slices.Sort(got)
		require.Equal(t, want, got)
		info, err := cl.DescribeTopic(t.Context(), "u")
		require.NoError(t, err)
		require.Len(t, info.Partitions, 3)
		lives(t, cl)
	})
}

// lives checks the expiry times of the copies.
func lives(t *testing.T, cl *client.Client) {
	t.Helper()
	was, is := map[string]uint64{}, map[string]uint64{}
	by := map[string]map[uint64]bool{"t": {}, "u": {}} // numbers of producers
	for topic, to := range map[string]map[string]uint64{"t": was, "u": is} {
		for f, err := range raw.Of(cl).Frames(t.Context(), topic, client.OfPartition(2), client.Until(protocol.End)) {
			require.NoError(t, err)
			p := f.Prelude()
			require.Zero(t, p.Flags&protocol.FlagTicket)
			by[topic][p.ProducerID] = true
			it := protocol.Records(f)
			for it.Next() {
				to[string(it.Record.Value)] = p.ExpireAt
			}
		}
	}
	for id := range by["u"] {
		require.NotContains(t, by["t"], id)
	}
	require.Zero(t, is["short"], "an end that has passed is left out")
	require.NotZero(t, was["short"])
	require.InDelta(t, was["long"], is["long"], float64(time.Second), "one that lies ahead stays")
	require.Zero(t, is["high"])
}

func TestReplayCopiesTheRequestedRange(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		cl := open(t, b)
		made(t, cl, "t", partitions(2))
		for n := range 20 {
			send(t, cl, client.Message{Topic: "t", Partition: client.Partition(uint32(n % 2)), Value: []byte(strconv.Itoa(n))})
		}
		made(t, cl, "one")
		f := must(t, b, "t", "--into", "one", "--from", "2", "--to", "5", "--partition", "1")
		require.EqualValues(t, 3, f.Records)
		var got []string
		for _, r := range records(t, cl, "one") {
			got = append(got, string(r.Value))
		}
		require.Equal(t, []string{"5", "7", "9"}, got, "into fewer partitions, in their order")
		require.EqualValues(t, 4, must(t, b, "t", "--into", "two", "--from", "-2").Records)
		var batch client.Batch // one frame, of which a part is copied
		for n := range 10 {
			require.NoError(t, batch.Add(nil, []byte(strconv.Itoa(n))))
		}
		p, err := cl.NewProducer()
		require.NoError(t, err)
		_, err = p.SendBatch(t.Context(), "frame", 0, &batch)
		require.NoError(t, err)
		require.NoError(t, p.Close(t.Context()))
		require.EqualValues(t, 3, must(t, b, "frame", "--into", "part", "--from", "4", "--to", "7").Records)
		require.EqualValues(t, 0, must(t, b, "t", "--into", "three", "--from", "7", "--to", "3").Records)
		for say, args := range map[string][]string{
			"into itself":              {"t", "--into", "t"},
			"--into TOPIC is required": {"t"},
			"--into":                   {"t", "--into", "../x"},
			"--rate":                   {"t", "--into", "x", "--rate", "fast"},
			"--from":                   {"t", "--into", "x", "--from", "yesterday"},
		} {
			got := talk(t.Context(), b, args...)
			require.Equal(t, cli.ExitUsage, got.code, args)
			require.Contains(t, got.stderr, say)
		}
		require.Equal(t, cli.ExitNotFound, talk(t.Context(), b, "none", "--into", "t").code)
		require.Equal(t, cli.ExitNotFound, talk(t.Context(), b, "t", "--into", "u", "--partition", "9").code)
	})
}

func TestRatesAreOfMessagesOrOfBytes(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		for text, want := range map[string][2]float64{"": {}, "100": {100}, "100/s": {100}, "0.5/s": {0.5}, "10KiB/s": {0, 10240}, "1MB": {0, 1e6}} {
			records, bytes, err := parseRate(text)
			require.NoError(t, err, text)
			require.Equal(t, want, [2]float64{records, bytes}, text)
		}
		b := testenv.Start(t)
		cl := open(t, b)
		send(t, cl, client.Message{Topic: "t", Value: make([]byte, 1000)}, client.Message{Topic: "t", Value: make([]byte, 1000)})
		require.GreaterOrEqual(t, must(t, b, "t", "--into", "u", "--rate", "10KB/s").Seconds, 0.19)
		require.GreaterOrEqual(t, must(t, b, "t", "--into", "v", "--rate", "10/s").Seconds, 0.19)
	})
}

// exactly compares what is in the destination topic with the whole of t: each message once, in order.
func exactly(t *testing.T, cl *client.Client, into string) {
	t.Helper()
	count := map[protocol.Address]int{}
	last := map[string]uint64{}
	for _, r := range records(t, cl, into) {
		a, ok := origin(r.Headers)
		require.True(t, ok)
		count[a]++
		way := fmt.Sprintf("%d to %d", a.Partition, r.Partition)
		require.True(t, last[way] == 0 || last[way] < a.Offset+1, "%v behind %d", a, last[way]-1)
		last[way] = a.Offset + 1
	}
	for _, r := range records(t, cl, "t") {
		require.Equal(t, 1, count[protocol.Address{Topic: "t", Partition: r.Partition, Offset: r.Offset}], "%s/%d@%d", r.Topic, r.Partition, r.Offset)
		delete(count, protocol.Address{Topic: "t", Partition: r.Partition, Offset: r.Offset})
	}
	require.Empty(t, slices.Collect(maps.Keys(count)))
}

// filled makes t with n messages, some with a key, in three partitions.
func filled(t *testing.T, cl *client.Client, n int) {
	t.Helper()
	made(t, cl, "t", partitions(3))
	list := make([]client.Message, n)
	for i := range list {
		list[i] = client.Message{Topic: "t", Value: []byte(strconv.Itoa(i))}
		if i%2 == 0 {
			list[i].Key = strconv.AppendInt(nil, int64(i%101), 10)
		}
	}
	send(t, cl, list...)
}

func TestRepeatedlyInterruptedReplayCopiesEachMessageOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		cl := open(t, b)
		filled(t, cl, 20_000)
		made(t, cl, "u", partitions(5))
		for step := 1; step <= 3; step++ { // each is stopped when it has copied something
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan outcome, 1)
			go func() { done <- talk(ctx, b, "t", "--into", "u", "--rate", "2000/s") }()
			testenv.Sleep(time.Second)
			cancel()
			got := <-done
			require.Equal(t, cli.ExitRuntime, got.code)
			require.Contains(t, got.stderr, "repeat the command to continue")
		}
		f := must(t, b, "t", "--into", "u")
		require.EqualValues(t, 20_000, f.Records+f.There)
		require.Positive(t, f.Records)
		require.Greater(t, f.There, int64(3000))
		exactly(t, cl, "u")
		require.EqualValues(t, 20_000, must(t, b, "t", "--into", "u").There)
	})
}

func TestReplaySurvivesABrokerCrash(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		filled(t, open(t, b), 20_000)
		done := make(chan outcome, 1)
		go func() { done <- talk(context.Background(), b, "t", "--into", "u", "--rate", "20000/s") }()
		cl := open(t, b)
		testenv.Sleep(300 * time.Millisecond)
		b.Restart(false)
		got := <-done
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.Contains(t, got.stderr, "lost")
		exactly(t, cl, "u")
	})
}

// The later replay must fence the earlier one before it scans the destination, or messages copied meanwhile would be
// duplicated.
func TestLaterReplayFencesEarlierOne(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		cl := open(t, b)
		filled(t, cl, 40_000)
		older := make(chan outcome, 1)
		slow := []string{"--rate", "2000/s"} // 20 s for all of it
		go func() { older <- talk(context.Background(), b, append(slow, "t", "--into", "u")...) }()
		for step := 1; step <= 3; step++ { // each is ended by the next one while it copies
			testenv.Sleep(time.Second)
			newer, rate := make(chan outcome, 1), slow
			if step == 3 {
				rate = nil
			}
			go func() {
				newer <- talk(context.Background(), b, append([]string{"t", "--into", "u"}, rate...)...)
			}()
			got := <-older
			require.Equal(t, cli.ExitRuntime, got.code)
			require.Contains(t, got.stderr, "another replay of t into u has started")
			older = newer
		}
		got := <-older
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		exactly(t, cl, "u")
		require.Zero(t, must(t, b, "t", "--into", "u").Doubled)
	})
}

// The reverse holds too, whichever partitions the messages go to.
func TestPartitionReplayFencesTopicReplay(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		cl := open(t, b)
		filled(t, cl, 20_000)
		for _, args := range [][2][]string{{nil, {"--partition", "0"}}, {{"--partition", "0"}, nil}} {
			older := make(chan outcome, 1)
			go func() {
				older <- talk(context.Background(), b, append(args[0], "t", "--into", "u", "--rate", "2000/s")...)
			}()
			testenv.Sleep(time.Second)
			must(t, b, append(args[1], "t", "--into", "u")...)
			got := <-older
			require.Equal(t, cli.ExitRuntime, got.code)
			require.Contains(t, got.stderr, "another replay of t into u has started")
			must(t, b, "t", "--into", "u")
			exactly(t, cl, "u")
			require.NoError(t, cl.DeleteTopic(t.Context(), "u"))
		}
	})
}

func TestReplaysOfDifferentPartitionsRunConcurrently(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		cl := open(t, b)
		filled(t, cl, 20_000)
		var all sync.WaitGroup
		for n := range 3 {
			all.Go(func() { must(t, b, "t", "--into", "u", "--partition", strconv.Itoa(n), "--rate", "10000/s") })
		}
		all.Wait()
		exactly(t, cl, "u")
	})
}

func TestReplayReportsDuplicateCopies(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		cl := open(t, b)
		filled(t, cl, 100)
		require.EqualValues(t, 100, must(t, b, "t", "--into", "u").Records)
		require.EqualValues(t, 2, must(t, b, "t", "--into", "u", "--partition", "1", "--to", "2", "--resume=false").Records)
		for _, more := range [][]string{{"--dry-run"}, nil} {
			f := must(t, b, append(more, "t", "--into", "u")...)
			require.EqualValues(t, 100, f.There)
			require.EqualValues(t, 2, f.Doubled)
			require.Zero(t, f.Records)
		}
		got := talk(t.Context(), b, "t", "--into", "u")
		require.Contains(t, got.stdout, "100 were already present, with 2 more copies of the same messages")
	})
}

func TestReplayReportsThePartitionRange(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		cl := open(t, b)
		send(t, cl, client.Message{Topic: "t", Value: []byte("a")}, client.Message{Topic: "t", Value: []byte("b")})
		got := talk(t.Context(), b, "t", "--into", "u", "--to", "5000")
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stderr, "t/0 [0, 2)")
	})
}

// One frame takes a long time at the requested rate.
func TestProgressMovesWithinAFrame(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		cl := open(t, b)
		var batch client.Batch
		for range 8 {
			require.NoError(t, batch.Add(nil, []byte("x")))
		}
		p, err := cl.NewProducer()
		require.NoError(t, err)
		_, err = p.SendBatch(t.Context(), "t", 0, &batch)
		require.NoError(t, err)
		require.NoError(t, p.Close(t.Context()))
		got := talk(t.Context(), b, "t", "--into", "u", "--rate", "2", "--progress", "json")
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.Regexp(t, `"done": *[1-7],`, got.stderr)
	})
}

func TestReplayReadsDeletedMessagesFromTheArchive(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		cl := open(t, b)
		made(t, cl, "t", protocol.Setting{ID: protocol.SettingArchive, Value: 1}, protocol.Setting{ID: protocol.SettingSegmentBytes, Value: 64 << 10})
		list := make([]client.Message, 2000)
		for i := range list {
			list[i] = client.Message{Topic: "t", Value: []byte(strconv.Itoa(i) + strings.Repeat(".", 100))}
		}
		for part := range slices.Chunk(list, 200) { // creates many segments regardless of batching
			send(t, cl, part...)
		}
		_, err := cl.AlterTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingRetentionBytes, Value: 64 << 10}})
		require.NoError(t, err)
		b.Advance(0)
		left := must(t, b, "t", "--into", "left").Records
		require.Less(t, left, int64(2000))
		require.EqualValues(t, 2000, must(t, b, "t", "--into", "all", "--include-deleted").Records)
		today := time.Now().UTC().Format(time.DateOnly)
		require.EqualValues(t, 2000, must(t, b, "t", "--into", "day", "--from-snapshot", today).Records)
		got := talk(t.Context(), b, "t", "--into", "day", "--from-snapshot", "2001-01-01")
		require.Equal(t, cli.ExitNotFound, got.code)
		require.Contains(t, got.stderr, "no messages from 2001-01-01")
		for _, args := range [][]string{{"--from-snapshot", "monday"}, {"--from-snapshot", today, "--from", "3"}} {
			require.Equal(t, cli.ExitUsage, talk(t.Context(), b, append([]string{"t", "--into", "x"}, args...)...).code, args)
		}
	})
}

func TestReplayDoesNotPassOverOldJobsInSilence(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const jobs, retention = 8, 20 * time.Second
		b := testenv.Start(t)
		cl := open(t, b)
		made(t, cl, "t", protocol.Setting{ID: protocol.SettingRetention, Value: uint64(retention.Milliseconds())})
		q, err := cl.Queue("t", "q")
		require.NoError(t, err)
		_, err = q.Ensure(t.Context())
		require.NoError(t, err)
		for range jobs {
			send(t, cl, client.Message{Topic: "t", Value: []byte("job")})
		}
		for d, err := range q.Deliveries(t.Context()) {
			require.NoError(t, err)
			if d.Offset == 0 {
				require.NoError(t, d.Snooze(t.Context(), time.Hour, ""))
			} else {
				require.NoError(t, d.Ack(t.Context()))
			}
			if d.Offset == jobs-1 {
				break
			}
		}
		for range 10 {
			b.Advance(retention)
			testenv.Sleep(time.Second) // the compactor runs
		}

		require.Contains(t, talk(t.Context(), b, "t", "--into", "new").stdout, "left out the jobs that queues keep")
		all := must(t, b, "t", "--into", "all", "--include-deleted")
		require.EqualValues(t, 1, all.Records)
		require.False(t, all.OldJobs)
		require.Contains(t, talk(t.Context(), b, "t", "--into", "gap", "--from", "1").stderr, "OFFSET_OUT_OF_RANGE")
	})
}

func TestACompactedTopicIsReplayedWithItsGaps(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.CompactRate = -1 }})
		cl := open(t, b)
		made(t, cl, "t", protocol.Setting{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)}, protocol.Setting{ID: protocol.SettingSegmentBytes, Value: 64 << 10})
		list := make([]client.Message, 5000)
		for i := range list {
			list[i] = client.Message{Topic: "t", Key: strconv.AppendInt(nil, int64(i%10), 10), Value: bytes.Repeat([]byte("x"), 100)}
		}
		for part := range slices.Chunk(list, 500) { // creates many segments regardless of batching
			send(t, cl, part...)
		}
		items, err := cl.CompactTopic(t.Context(), "t", protocol.AllPartitions)
		require.NoError(t, err)
		_, err = cl.AwaitCompaction(t.Context(), "t", items, nil)
		require.NoError(t, err)
		left := len(records(t, cl, "t"))
		require.Less(t, left, 5000)
		require.EqualValues(t, left, must(t, b, "t", "--into", "u").Records)
		exactly(t, cl, "u")
	})
}

func keyed(topic, key, value string) client.Message {
	return client.Message{Topic: topic, Key: []byte(key), Value: []byte(value)}
}

func compact(t *testing.T, cl *client.Client, topic string) {
	t.Helper()
	items, err := cl.CompactTopic(t.Context(), topic, protocol.AllPartitions)
	require.NoError(t, err)
	_, err = cl.AwaitCompaction(t.Context(), topic, items, nil)
	require.NoError(t, err)
}

var compacted = protocol.Setting{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)}

func TestAReplayIntoACompactedTopicContinuesAndRestoresNoOldValue(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.CompactRate = -1 }})
		cl := open(t, b)
		made(t, cl, "t")
		made(t, cl, "u", compacted, partitions(3))
		send(t, cl, keyed("t", "first", "0"), keyed("t", "a", "1"), keyed("t", "a", "2"), keyed("t", "b", "3"), keyed("t", "b", "4"))
		require.EqualValues(t, 3, must(t, b, "t", "--into", "u", "--from", "1", "--to", "4").Records)
		compact(t, cl, "u")
		require.Len(t, records(t, cl, "u"), 2)

		require.EqualValues(t, 2, must(t, b, "t", "--into", "u", "--dry-run").Records)
		require.EqualValues(t, 2, must(t, b, "t", "--into", "u").Records)
		require.Zero(t, must(t, b, "t", "--into", "u").Records)
		values := map[string]string{}
		for _, r := range records(t, cl, "u") {
			values[string(r.Key)] = string(r.Value)
		}
		require.Equal(t, map[string]string{"first": "0", "a": "2", "b": "4"}, values)
	})
}

// Copies that other messages have replaced would look as if they had never been made.
func TestARepeatIntoACompactedTopicWithOtherMessagesIsRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.CompactRate = -1 }})
		cl := open(t, b)
		made(t, cl, "t")
		made(t, cl, "u", compacted)
		send(t, cl, keyed("t", "a", "old"))
		require.EqualValues(t, 1, must(t, b, "t", "--into", "u").Records)
		send(t, cl, keyed("u", "a", "new"))
		compact(t, cl, "u")
		got := talk(t.Context(), b, "t", "--into", "u")
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stderr, "compacted")
		require.Len(t, records(t, cl, "u"), 1)
	})
}

func TestANewDestinationHasTheSettingsOfItsSource(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		cl := open(t, b)
		made(t, cl, "t", compacted, partitions(3), protocol.Setting{ID: protocol.SettingDeleteRetention, Value: 3_600_000})
		later := keyed("t", "b", "2")
		later.Delay = time.Hour
		send(t, cl, keyed("t", "a", "1"), later)
		settings := func(topic string) protocol.TopicSettings {
			info, err := cl.DescribeTopic(t.Context(), topic)
			require.NoError(t, err)
			return info.Settings
		}
		want := settings("t")
		_, err := cl.EnsureTopic(t.Context(), "t", client.TopicRequireSubscription(true))
		require.NoError(t, err)

		got := talk(t.Context(), b, "t", "--into", "u")
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.Contains(t, got.stdout, "left out 1 delayed message")
		require.Contains(t, got.stderr, "created topic u with cleanup=compact\n")
		require.Equal(t, want, settings("u"))

		must(t, b, "t", "--into", "history", "--include-deleted")
		require.False(t, compacts(settings("history")))
		retention, _ := settings("history").Get(protocol.SettingRetention)
		require.Zero(t, retention)
	})
}

func TestARepeatGivesAHalfCreatedDestinationItsDenyRules(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		cl := open(t, b)
		send(t, cl, keyed("t", "a", "1"))
		// A crash leaves the label without its effect.
		made(t, cl, "u")
		label := &settingrules.TopicDefinition{Set: settingrules.Labels{settingrules.CopyOf: "t"}}
		require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpTopicRedefine, "u", label, nil))

		require.EqualValues(t, 1, must(t, b, "t", "--into", "u").Records)
		var origins map[string][]string
		b.Broker.WatchOrigins(func(all map[string][]string) { origins = all })
		require.Equal(t, []string{"t"}, origins["u"])
	})
}

package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// The topic of the damage tests has two partitions of skipFrames frames with skipBatch messages each.
const (
	skipFrames = 12
	skipBatch  = 4
	skipEnd    = skipFrames * skipBatch
)

// skipCase is one flipped bit in partition 1.
type skipCase struct {
	state   string // when the bit flips: "running", "killed" or "stopped"
	sealed  bool   // the topic has several segments
	control bool   // the bit is in the control record after the message frame
	frame   int    // number of the message frame
	at      int    // byte of the frame
	bit     byte
}

// start runs a broker with the damaged topic and returns the offsets of partition 1 that are lost.
func (k skipCase) start(t *testing.T) (c *client.Client, from, to uint64) {
	var disk vfs.FS
	var flip func()
	b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
		disk = o.FS
		if flip != nil {
			flip()
		}
	}})
	c = b.Client()
	settings := protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}}
	size := 500
	if k.sealed {
		least := protocol.SettingSegmentBytes.Spec().Min
		settings, size = append(settings, protocol.Setting{ID: protocol.SettingSegmentBytes, Value: least}), int(least/(5*skipBatch))
	}
	info, err := c.CreateTopic(t.Context(), "t", settings, false)
	require.NoError(t, err)
	p, err := c.NewProducer(client.Linger(time.Second), client.BatchBytes(1<<20))
	require.NoError(t, err)
	for i := range skipFrames {
		for n := range uint32(2 * skipBatch) {
			require.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(n % 2), Value: bytes.Repeat([]byte("x"), size)}, nil))
		}
		require.NoError(t, p.Flush(t.Context()))
		if k.control && i == k.frame || i == skipFrames-1 { // the last two show that everything before was durable
			require.NoError(t, c.CommitGroup(t.Context(), "other", "t", map[uint32]uint64{1: 1}))
		}
	}
	require.NoError(t, c.CommitGroup(t.Context(), "other", "t", map[uint32]uint64{1: 2}))
	require.NoError(t, p.Close(t.Context()))

	from, to = uint64(k.frame*skipBatch), uint64((k.frame+1)*skipBatch)
	if k.control {
		from = to
	}
	flip = func() { k.flip(t, disk, fmt.Sprintf("topics/t.%016x/1", info.ID), from, to) }
	if k.state == "running" {
		flip()
	} else {
		b.Restart(k.state == "stopped")
	}
	return c, from, to
}

// flip changes the bit in the first frame of offsets [from, to).
func (k skipCase) flip(t *testing.T, disk vfs.FS, dir string, from, to uint64) {
	list, err := disk.ReadDir(dir)
	require.NoError(t, err)
	for _, e := range list {
		if !strings.HasSuffix(e.Name, ".wal") {
			continue
		}
		f, err := disk.OpenWrite(dir + "/" + e.Name)
		require.NoError(t, err)
		defer f.Close()
		var h protocol.Header
		for pos := int64(0); pos < e.Size; pos += int64(h.FrameSize()) {
			if _, err := f.ReadAt(h[:], pos); err != nil || h.Magic() != protocol.MagicData {
				break
			}
			if h.Offset() == from && uint64(h.RecordCount()) == to-from {
				var b [1]byte
				_, err = f.ReadAt(b[:], pos+int64(k.at))
				require.NoError(t, err)
				b[0] ^= k.bit
				_, err = f.WriteAt(b[:], pos+int64(k.at))
				require.NoError(t, err)
				return
			}
		}
	}
	t.Fatalf("no frame of offsets [%d, %d)", from, to)
}

// skipResult is what a consumer saw.
type skipResult struct {
	offsets [2][]uint64
	damaged []uint64 // offsets of partition 1
}

// took notes an error of a loop and tells whether there was one.
func (r *skipResult) took(t *testing.T, err error) bool {
	if damage, ok := errors.AsType[*client.CorruptError](err); ok {
		require.EqualValues(t, 1, damage.Partition)
		require.Less(t, damage.From, damage.To)
		for o := damage.From; o < damage.To; o++ {
			r.damaged = append(r.damaged, o)
		}
	} else if err != nil {
		require.ErrorIs(t, err, context.DeadlineExceeded)
	}
	return err != nil
}

// add notes a record, slowly: everything that the broker can send arrives meanwhile.
func (r *skipResult) add(rec *client.Record) {
	r.offsets[rec.Partition] = append(r.offsets[rec.Partition], rec.Offset)
	testenv.Sleep(10 * time.Millisecond)
}

func skipRead(opts ...client.ReadOption) func(context.Context, *testing.T, *client.Client, *skipResult) {
	return func(ctx context.Context, t *testing.T, c *client.Client, r *skipResult) {
		for rec, err := range c.Read(ctx, "t", append(opts, client.SkipCorrupt())...) {
			if !r.took(t, err) {
				r.add(rec)
			}
		}
	}
}

var skipConsumers = map[string]func(context.Context, *testing.T, *client.Client, *skipResult){
	"follower": skipRead(),
	"reader":   skipRead(client.Until(protocol.End)),
	"group": func(ctx context.Context, t *testing.T, c *client.Client, r *skipResult) {
		g, err := c.JoinGroup("g", []string{"t"}, client.StopAt("t", []uint64{skipEnd, skipEnd}))
		require.NoError(t, err)
		for b, err := range g.Batches(ctx) {
			if r.took(t, err) {
				continue
			}
			handled := false
			for rec := range b.Records() {
				if rec.Offset%3 == 1 && handled {
					break
				}
				r.add(rec)
				handled = true
			}
		}
		require.Equal(t, []uint64{skipEnd, skipEnd}, committedOffsets(t, c))
	},
	"queue": func(ctx context.Context, t *testing.T, c *client.Client, r *skipResult) {
		q, err := c.Queue("t", "q", client.Prefetch(2*skipEnd), client.RetryBackoff(time.Hour, time.Hour))
		require.NoError(t, err)
		for d, err := range q.Deliveries(ctx) {
			if !r.took(t, err) {
				r.add(&d.Record)
				require.NoError(t, d.AckAsync(nil))
			}
		}
		slices.Sort(r.offsets[0])
		slices.Sort(r.offsets[1])
	},
}

func (k skipCase) run(t *testing.T, consumer string) {
	testenv.Run(t, func(t *testing.T) {
		c, from, to := k.start(t)
		var want skipResult
		for o := range uint64(skipEnd) {
			want.offsets[0] = append(want.offsets[0], o)
			if o >= from && o < to {
				want.damaged = append(want.damaged, o)
			} else {
				want.offsets[1] = append(want.offsets[1], o)
			}
		}
		ctx, stop := context.WithTimeout(t.Context(), 10*time.Second)
		defer stop()
		var got skipResult
		skipConsumers[consumer](ctx, t, c, &got)
		if consumer == "queue" && got.damaged == nil { // the broker found it first, and counts the messages as dead
			info, err := c.DescribeSubscription(t.Context(), "t", "q")
			require.NoError(t, err)
			require.Equal(t, to-from, info.Counts.Dead)
			want.damaged = nil
		}
		require.Equal(t, want, got)
	})
}

// Bytes of a frame that the cases damage.
const (
	atMagic  = 0
	atOffset = 16
	atSize   = 22 // the bit adds 64 KiB
	atCount  = 28
	atBody   = 40
)

func TestSkipCorruptLosesExactlyTheDamagedFrame(t *testing.T) {
	for name, k := range map[string]skipCase{
		"message found by recovery":        {state: "killed", frame: 9, at: atBody, bit: 1},
		"last message":                     {state: "killed", frame: skipFrames - 1, at: atBody, bit: 1},
		"control record found by recovery": {state: "killed", control: true, frame: 4, at: atBody, bit: 1},
		"message after a clean stop":       {state: "stopped", frame: 4, at: atBody, bit: 1},
		"magic while running":              {state: "running", frame: 9, at: atMagic, bit: 2},
		"size while running":               {state: "running", frame: 4, at: atSize, bit: 1},
		"count of the last message":        {state: "running", frame: skipFrames - 1, at: atCount, bit: 1},
		"count of a control record":        {state: "running", control: true, frame: 4, at: atCount, bit: 1},
		"message in a sealed segment":      {state: "stopped", sealed: true, frame: 4, at: atOffset, bit: 1},
		"count at the end of a block":      {state: "stopped", sealed: true, frame: skipFrames - 1, at: atCount, bit: 4},
		"magic with runs after it":         {state: "running", sealed: true, frame: 3, at: atMagic, bit: 2},
		"control record in a sealed one":   {state: "stopped", sealed: true, control: true, frame: 4, at: atBody, bit: 1},
	} {
		for consumer := range skipConsumers {
			t.Run(name+"/"+consumer, func(t *testing.T) { k.run(t, consumer) })
		}
	}
}

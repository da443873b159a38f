package server_test

import (
	"encoding/binary"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
)

func sized(records, size int) []byte {
	var b protocol.Batch
	for range records {
		if err := b.Add(nil, make([]byte, size), nil); err != nil {
			panic(err)
		}
	}
	return append([]byte(nil), b.Seal()...)
}

// benchProduce has producers send runs of one batch, window runs in flight each.
func benchProduce(b *testing.B, level protocol.Level, producers, records, window int) {
	br := brokertest.Start(b)
	admin := connect(b, br)
	admin.create("t", floor(level))
	frame := sized(records, 100)
	each := b.N/(producers*records) + 1
	done := make(chan error, 2*producers)
	var start []chan struct{}
	for range producers {
		p := connect(b, br)
		o := p.open("t", 0)
		require.NoError(b, p.nc.SetDeadline(noDeadline))
		one := run(protocol.LevelTopic, o.Handle, 0, frame)
		chunk := max(1, min(window/2, 256<<10/len(one)))
		var all []byte
		for range chunk {
			all = append(all, one...)
		}
		room := make(chan struct{}, (window+chunk-1)/chunk)
		go0 := make(chan struct{})
		start = append(start, go0)
		chunks := (each + chunk - 1) / chunk
		go func() {
			<-go0
			for range chunks {
				room <- struct{}{}
				if _, err := p.nc.Write(all); err != nil {
					done <- err
					return
				}
			}
			done <- nil
		}()
		go func() {
			acks := make([]byte, protocol.HeaderSize*chunk)
			for range chunks {
				if _, err := io.ReadFull(p.nc, acks); err != nil {
					done <- err
					return
				}
				<-room
			}
			done <- nil
		}()
	}
	b.ReportAllocs()
	b.ResetTimer()
	for _, c := range start {
		close(c)
	}
	for range 2 * producers {
		require.NoError(b, <-done)
	}
	b.StopTimer()
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds()/1e6, "Mmsg/s")
	s := protocol.Stats{Items: br.Server.Stats()}
	b.ReportMetric(float64(s.Get("appends"))/float64(max(1, s.Get("syncs"))), "appends/sync")
	b.ReportMetric(float64(s.Get("sync_nanos"))/float64(max(1, s.Get("syncs")))/1e3, "µs/sync")
	b.ReportMetric(float64(s.Get("runs"))/float64(max(1, s.Get("appends"))), "runs/append")
	b.ReportMetric(float64(s.Get("runs"))/float64(max(1, s.Get("reads"))), "runs/read")
}

func BenchmarkProduceWritten10x100(b *testing.B) { benchProduce(b, protocol.LevelWritten, 10, 100, 64) }
func BenchmarkProduceDurable10x100(b *testing.B) { benchProduce(b, protocol.LevelDurable, 10, 100, 64) }
func BenchmarkProduceWritten10x1(b *testing.B) {
	benchProduce(b, protocol.LevelWritten, 10, 1, 1024)
}
func BenchmarkLockstepWritten10x100(b *testing.B) {
	benchProduce(b, protocol.LevelWritten, 10, 100, 1)
}
func BenchmarkLockstepDurable10x100(b *testing.B) {
	benchProduce(b, protocol.LevelDurable, 10, 100, 1)
}
func BenchmarkLockstepDurable100x1(b *testing.B) { benchProduce(b, protocol.LevelDurable, 100, 1, 1) }

// benchConsume has consumers read a full log from its start and throw it away.
func benchConsume(b *testing.B, consumers, records int) {
	br := brokertest.Start(b)
	p := connect(b, br)
	require.NoError(b, p.nc.SetDeadline(noDeadline))
	p.create("t", floor(protocol.LevelWritten))
	o := p.open("t", 0)
	frame := sized(records, 100)
	frames := b.N/records + 1
	one := run(protocol.LevelTopic, o.Handle, 0, frame)
	for range frames {
		p.write(one)
		_, refused := p.ack(o.Handle)
		require.Nil(b, refused)
	}
	want := int64(frames) * int64(len(frame))
	done := make(chan error, consumers)
	b.ReportAllocs()
	b.ResetTimer()
	for range consumers {
		c := connect(b, br)
		h := c.open("t", 0)
		require.NoError(b, c.nc.SetDeadline(noDeadline))
		c.subscribe(h.Handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 60})
		go func() {
			for left := want; left > 0; {
				f, err := c.r.Next()
				if err != nil {
					done <- err
					return
				}
				if protocol.HeaderOf(f).Magic() == protocol.MagicData {
					left -= int64(len(f))
				}
			}
			done <- nil
		}()
	}
	for range consumers {
		require.NoError(b, <-done)
	}
	b.StopTimer()
	b.ReportMetric(float64(consumers)*float64(b.N)/b.Elapsed().Seconds()/1e6, "Mmsg/s")
}

func BenchmarkConsume1(b *testing.B) { benchConsume(b, 1, 100) }
func BenchmarkConsume4(b *testing.B) { benchConsume(b, 4, 100) }

// BenchmarkPush is the way of one record: published, appended, pushed to a waiting consumer.
func BenchmarkPush(b *testing.B) { benchPush(b, false) }

// BenchmarkPushIdempotent is BenchmarkPush with a producer's sequence numbers.
func BenchmarkPushIdempotent(b *testing.B) { benchPush(b, true) }

func benchPush(b *testing.B, idempotent bool) {
	br := brokertest.Start(b)
	p := connect(b, br)
	p.create("t", floor(protocol.LevelWritten))
	o := p.open("t", 0)
	one := run(protocol.LevelTopic, o.Handle, 0, sized(1, 100))
	if idempotent {
		one = run(protocol.LevelTopic, o.Handle, 0, numbered(0, 0, string(make([]byte, 100))))
	}
	c := connect(b, br)
	h := c.open("t", 0)
	require.NoError(b, p.nc.SetDeadline(noDeadline))
	require.NoError(b, c.nc.SetDeadline(noDeadline))
	c.subscribe(h.Handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 60})
	ack, pushed := make([]byte, protocol.HeaderSize), make([]byte, len(one))
	b.ReportAllocs()
	for sequence := uint32(0); b.Loop(); sequence++ {
		if f := protocol.Frame(one[protocol.HeaderSize:]); idempotent {
			const sequenceAt = protocol.HeaderSize + protocol.PreludeSize + 10
			binary.BigEndian.PutUint32(f[sequenceAt:], sequence)
			f.Seal()
		}
		if _, err := p.nc.Write(one); err != nil {
			b.Fatal(err)
		}
		if _, err := io.ReadFull(c.nc, pushed); err != nil {
			b.Fatal(err)
		}
		if _, err := io.ReadFull(p.nc, ack); err != nil {
			b.Fatal(err)
		}
	}
}

// benchSettle has connections settle what they were handed out by requests of one message each, all
// of them in flight.
func benchSettle(b *testing.B, level protocol.Level, conns int) {
	br := brokertest.Start(b)
	p := connect(b, br)
	require.NoError(b, p.nc.SetDeadline(noDeadline))
	p.create("t", floor(level))
	o := p.open("t", 0)
	each := min(b.N/conns+1, 100_000)
	frame := sized(1000, 100)
	for at := 0; at < conns*each; at += 1000 {
		p.write(run(protocol.LevelTopic, o.Handle, 0, frame))
		_, refused := p.ack(o.Handle)
		require.Nil(b, refused)
	}
	list, asks := make([]*peer, conns), make([][]byte, conns)
	settings := protocol.SubscriptionSettings{{ID: protocol.SettingConsumerInFlight, Value: 100_000}, {ID: protocol.SettingMaxInFlight, Value: 1_000_000}}
	for i := range list {
		c := connect(b, br)
		h := c.open("t", 0)
		require.NoError(b, c.nc.SetDeadline(noDeadline))
		c.queueSubscribeAs(h.Handle, protocol.QueueSubscribe{Subscription: 1, Consumer: uint64(i) + 1, Credit: uint32(each),
			Spec: protocol.SubscriptionSpec{Name: "q", From: protocol.Start, Settings: settings}})
		for n := uint32(0); n < uint32(each); {
			head, table := c.frame()
			grants, err := protocol.DecodeGrants(nil, table)
			require.NoError(b, err)
			c.runOf(head)
			for _, g := range grants {
				for m := range g.Records {
					asks[i] = append(asks[i], settleFrame(0, 1, ackOf(g, m))...)
				}
				n += g.Records
			}
		}
		list[i] = c
	}
	done := make(chan error, 2*conns)
	b.ReportAllocs()
	b.ResetTimer()
	for i, c := range list {
		go func() { _, err := c.nc.Write(asks[i]); done <- err }()
		go func() {
			_, err := io.CopyN(io.Discard, c.nc, int64(each*(protocol.HeaderSize+4)))
			done <- err
		}()
	}
	for range 2 * conns {
		require.NoError(b, <-done)
	}
	b.StopTimer()
	b.ReportMetric(float64(conns*each)/b.Elapsed().Seconds()/1e3, "ksettles/s")
	require.Zero(b, stat(br, "settle_refusals"))
}

func BenchmarkSettleWritten4(b *testing.B) { benchSettle(b, protocol.LevelWritten, 4) }
func BenchmarkSettleDurable4(b *testing.B) { benchSettle(b, protocol.LevelDurable, 4) }

// benchQueue has one connection take, ack and pay for everything of a full log.
func benchQueue(b *testing.B, records int) {
	br := brokertest.Start(b)
	p := connect(b, br)
	require.NoError(b, p.nc.SetDeadline(noDeadline))
	p.create("t", floor(protocol.LevelWritten))
	o := p.open("t", 0)
	frame := sized(records, 100)
	var all []byte
	for range 100 {
		all = append(all, run(protocol.LevelTopic, o.Handle, 0, frame)...)
	}
	total := 0
	for ; total < b.N; total += 100 * records {
		p.write(all)
		for range 100 {
			_, refused := p.ack(o.Handle)
			require.Nil(b, refused)
		}
	}
	p.queueSubscribe(o.Handle, 1, "q", 1000)
	b.ReportAllocs()
	b.ResetTimer()
	var out []byte
	var items []protocol.SettleItem
	for left := total; left > 0; {
		f, err := p.r.Next()
		if err != nil {
			b.Fatal(err)
		}
		if protocol.HeaderOf(f).Magic() != protocol.MagicDeliver {
			continue
		}
		grants, err := protocol.DecodeGrants(nil, f[protocol.HeaderSize:])
		if err != nil {
			b.Fatal(err)
		}
		n := uint32(0)
		items = items[:0]
		for _, g := range grants {
			items = append(items, protocol.SettleItem{Verb: protocol.SettleAck, Lease: g.Lease, Base: g.Base, Records: g.Records})
			n += g.Records
		}
		left -= int(n)
		var more protocol.Header
		more.PutCredit(1, n)
		out = append(out[:0], request(protocol.OpSettle, 0, 0, 1, 0, "", &protocol.Settle{Subscription: 1, Items: items})...)
		if _, err := p.nc.Write(append(out, more[:]...)); err != nil {
			b.Fatal(err)
		}
	}
	b.StopTimer()
	b.ReportMetric(float64(total)/b.Elapsed().Seconds()/1e3, "kmsg/s")
}

func BenchmarkQueueBatch1(b *testing.B)   { benchQueue(b, 1) }
func BenchmarkQueueBatch100(b *testing.B) { benchQueue(b, 100) }

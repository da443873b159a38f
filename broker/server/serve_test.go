package server_test

import (
	"context"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// load appends runs of large batches, about n bytes in all.
func (p *peer) load(handle uint32, n int) (size int) {
	p.t.Helper()
	frame := sized(100, 1000)
	for size < n {
		p.write(run(protocol.LevelTopic, handle, 0, frame, frame, frame, frame))
		_, refused := p.ack(handle)
		require.Nil(p.t, refused)
		size += 4 * len(frame)
	}
	return size
}

func TestDeliveryUsesSendfileForLargeRunsAndCopiesSmallOnes(t *testing.T) {
	system.Test(t)
	b := brokertest.Start(t)
	p := connect(t, b)
	o := p.open("t", 0)
	p.publish(o.Handle, protocol.LevelTopic, "small")
	p.subscribe(o.Handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 40})
	small := p.deliver()
	require.Equal(t, uint64(0), stat(b, "bytes_sendfile"))
	requireSettled(t, func() bool { return stat(b, "bytes_copied") == uint64(small.size) }) // counted after it was sent
	p.must(p.call(protocol.OpUnsubscribe, 0, 0, "", &protocol.Unsubscribe{Subscription: 1}))
	total := p.load(o.Handle, 4<<20)
	p.subscribe(o.Handle, 2, protocol.Subscribe{From: protocol.At(1), Credit: 1 << 40})
	for got := 0; got < total; {
		d := p.deliver()
		require.LessOrEqual(t, d.size, protocol.MaxDeliver)
		got += d.size
	}
	requireSettled(t, func() bool { return stat(b, "bytes_sendfile") == uint64(total) })
	require.Equal(t, uint64(small.size), stat(b, "bytes_copied"), "nothing large was copied")
}

func TestShortDeliveryLeavesItsFramesInTheWriteBuffer(t *testing.T) {
	options := brokertest.Options{Memory: true, Broker: func(o *broker.Options) {
		o.JournalBytes = 1 << 20
		o.WriteBehindInterval = time.Hour // no timer drains the buffers
	}}
	check := func(t *testing.T, b *brokertest.Broker) {
		p := connect(t, b)
		first, second := p.open("first", 0).Handle, p.open("second", 0).Handle
		var sent uint64
		for ; stat(b, "buffered_bytes") == 0; sent++ { // until the journal is in use
			require.Less(t, sent, uint64(10_000))
			p.write(append(run(protocol.LevelTopic, first, 0, sized(1, 10)), run(protocol.LevelTopic, second, 0, sized(1, 10))...))
			for range 2 {
				ack, _ := p.frame()
				require.Equal(t, protocol.OK, ack.AckStatus())
			}
		}
		buffered := stat(b, "buffered_bytes")
		for i, handle := range []uint32{first, second} {
			p.subscribe(handle, uint32(1+i), protocol.Subscribe{From: protocol.At(sent - 1), Credit: 1 << 20})
			require.Len(t, p.deliver().frames, 1)
		}
		require.Equal(t, buffered, stat(b, "buffered_bytes"))
	}
	t.Run("direct socket", func(t *testing.T) {
		system.Test(t)
		check(t, brokertest.Start(t, options))
	})
	t.Run("other connection", func(t *testing.T) {
		testenv.Run(t, func(t *testing.T) { check(t, testenv.Start(t, options)) })
	})
}

// tiny is a connection whose buffers hold little, so that the broker's writes block soon.
func tiny(t *testing.T, b *brokertest.Broker) *peer {
	t.Helper()
	p := newPeer(t, dialNarrow(t, b.Addr()))
	p.must(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}))
	return p
}

// Guarantee: a slow or flooding client does not stop others.
func TestDeliveryToASlowConsumerDelaysNoOther(t *testing.T) {
	onEachNetwork(t, func(t *testing.T) {
		b := startBroker(t)
		p := connect(t, b)
		o := p.open("t", 0)
		total := p.load(o.Handle, 2<<20)
		for range 10 {
			c := tiny(t, b)
			h := c.open("t", 0)
			c.subscribe(h.Handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 40}) // and never reads
		}
		c := connect(t, b)
		h := c.open("t", 0)
		c.subscribe(h.Handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 40})
		for got := 0; got < total; {
			got += c.deliver().size
		}
		p.publish(o.Handle, protocol.LevelTopic, "next")
		require.Equal(t, []string{"next"}, values(c.deliver()))
	})
}

// A file in memory has no descriptor, like one whose write buffer cannot be written.
func TestPartlySentRunContinuesWithoutSendfile(t *testing.T) {
	system.Test(t)
	const subscriptions = 200 // their runs fill the socket several times
	b := brokertest.Start(t, brokertest.Options{Memory: true})
	producer, consumer := connect(t, b), tiny(t, b)
	out, in := producer.open("t", 0), consumer.open("t", 0)
	for id := range uint32(subscriptions) {
		consumer.subscribe(in.Handle, 1+id, protocol.Subscribe{From: protocol.Start, Credit: 1 << 20})
	}
	value := strings.Repeat("abcdefg", 1400)
	producer.publish(out.Handle, protocol.LevelTopic, value)
	for range subscriptions {
		require.Equal(t, []string{value}, values(consumer.deliver()))
	}
}

func values(d delivery) (list []string) {
	for _, f := range d.frames {
		for it := protocol.Records(f); it.Next(); {
			list = append(list, string(it.Record.Value))
		}
	}
	return list
}

// Guarantee: a slow or flooding client does not stop others.
func TestTimeoutClosesAPeerThatReadsNothing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		p.load(p.open("t", 0).Handle, 1<<20)
		c := tiny(t, b)
		c.subscribe(c.open("t", 0).Handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 40})
		keepAlive(writeTimeout, p, c)
		require.EqualValues(t, 2, stat(b, "connections"))
		testenv.Sleep(watchInterval)
		require.EqualValues(t, 1, stat(b, "connections_cut_stalled"))
		require.EqualValues(t, 1, stat(b, "connections"))
		require.Zero(t, stat(b, "subscriptions"))
	})
}

func TestTimeoutClosesAPeerThatStallsSendfile(t *testing.T) {
	system.Test(t)
	var limit time.Duration // the default while loading: on a busy machine the producer could look stalled
	b := brokertest.Start(t, brokertest.Options{Server: func(o *server.Options) { o.Write = limit }})
	p := connect(t, b)
	p.load(p.open("t", 0).Handle, 2<<20)
	require.NoError(t, p.nc.Close())
	limit = 500 * time.Millisecond
	b.Restart(true)
	c := tiny(t, b)
	c.subscribe(c.open("t", 0).Handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 40})
	requireSettled(t, func() bool { return stat(b, "connections_cut_stalled") == 1 && stat(b, "connections") == 0 })
	require.Zero(t, stat(b, "subscriptions"))
}

func TestProduceInterruptedInsideARunLeavesNothingBehind(t *testing.T) {
	raceOnEachNetwork(t, func(t *testing.T) {
		b := startBroker(t)
		p := connect(t, b)
		o := p.open("t", 0)
		p.load(o.Handle, 2<<20)
		for range 20 {
			c := tiny(t, b)
			h := c.open("t", 0)
			c.subscribe(h.Handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 40})
			_, err := c.r.Next() // a part of the run is here, the rest is on its way
			require.NoError(t, err)
			c.reset()
		}
		requireSettled(t, func() bool { return stat(b, "connections") == 1 && stat(b, "subscriptions") == 0 })
		require.Zero(t, partition(t, b, "t", 0).PartLog().Waiters())
		p.publish(o.Handle, protocol.LevelTopic, "v")
	})
}

func TestBackpressureStopsReadingAPeerWithUnreadAcks(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := tiny(t, b)
		c.create("t", floor(protocol.LevelWritten))
		o := c.open("t", 0)
		one := run(protocol.LevelTopic, o.Handle, 0, batch("v"))
		var many []byte
		for range 1000 {
			many = append(many, one...)
		}
		sent := make(chan int, 1)
		go func() {
			n := 0
			for c.nc.SetWriteDeadline(time.Now().Add(time.Second)) == nil {
				if _, err := c.nc.Write(many); err != nil {
					break
				}
				n += 1000
			}
			sent <- n
		}()
		n := <-sent // the broker does not read without end
		require.LessOrEqual(t, stat(b, "bytes_buffered"), uint64(3<<20))
		for range n {
			_, refused := c.ack(o.Handle)
			require.Nil(t, refused)
		}
	})
}

func TestTimeoutPingsIdlePeersAndClosesDeadOnes(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		alive, dead := connect(t, b), connect(t, b)
		pings := 0
		for ; stat(b, "connections_cut_silent") == 0; pings++ {
			f, err := alive.r.Next()
			require.NoError(t, err)
			h := *protocol.HeaderOf(f)
			require.Equal(t, protocol.MagicPing, h.Magic())
			h.PutPing(protocol.MagicPong, h.Timestamp(), h.Correlation())
			alive.write(h[:])
		}
		require.Equal(t, 3, pings, "one every 10 s; the dead peer is cut after 25 s")
		dead.eof()
		synctest.Wait()
		require.EqualValues(t, 1, stat(b, "connections"))
		require.Equal(t, uint64(1), stat(b, "connections_cut_silent"))
		var h protocol.Header
		h.PutPing(protocol.MagicPing, 11, 22)
		alive.write(h[:])
		got, _ := alive.frame()
		require.Equal(t, protocol.MagicPong, got.Magic())
		require.Equal(t, [2]uint64{11, 22}, [2]uint64{got.Timestamp(), got.Correlation()})
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestLimitsExcessConnectionIsToldWhy(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) { o.Connections = 2 }})
		p, q := connect(t, b), connect(t, b)
		r := dial(t, b.Addr())
		codes, hungUp := r.answered()
		require.True(t, hungUp)
		require.Equal(t, []protocol.Code{protocol.Quota}, codes)
		require.NoError(t, q.nc.Close())
		synctest.Wait()
		require.EqualValues(t, 1, stat(b, "connections"))
		connect(t, b).open("t", 0)
		p.open("t", 0)
	})
}

// Guarantee: a clean stop answers the requests that it has accepted.
func TestShutdownAnswersWhatWasReadAndRefusesTheRest(t *testing.T) {
	onEachNetwork(t, func(t *testing.T) {
		b := startBroker(t)
		p := connect(t, b)
		o := p.open("t", 0)
		c := connect(t, b)
		h := c.open("t", 0)
		c.subscribe(h.Handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 40})
		legacy := dialHermit(t, b.Addr(), produceHello("t", 0))
		legacy.nc.Write(legacyFrame("", "x", 1))
		legacy.ack()
		const runs = 200
		var all []byte
		for i := range runs {
			all = append(all, run(protocol.LevelDurable, o.Handle, uint64(i), batch("v"))...)
		}
		p.write(all)
		_, refused := p.ack(o.Handle) // it is being served
		require.Nil(t, refused)
		stopped := make(chan struct{})
		go func() { defer close(stopped); b.Stop() }()
		acked, refusals, goAway := 1, 0, 0
		for hungUp := false; !hungUp; {
			f, err := p.r.Next()
			if hungUp = err != nil; hungUp {
				break
			}
			switch h := protocol.HeaderOf(f); {
			case h.Magic() == protocol.MagicGoAway:
				require.Equal(t, protocol.ShuttingDown, h.GoAwayStatus())
				require.NotZero(t, h.DrainMillis())
				goAway++
			case h.AckStatus() == protocol.OK:
				require.Zero(t, refusals, "runs are refused from one on")
				acked++
			default:
				require.Equal(t, protocol.ShuttingDown, h.AckStatus())
				refusals++
			}
		}
		require.Equal(t, 1, goAway)
		require.Equal(t, runs, acked+refusals, "every run that was sent before is answered")
		p.nc.Close()
		c.nc.Close()
		legacy.nc.Close()
		<-stopped
		b.Restart(true)
		require.True(t, b.Broker.WasClean())
		require.Equal(t, uint64(acked+1), partition(t, b, "t", 0).PartLog().Visible().Offset, "what was acked is there, what was refused is not")
	})
}

func TestShutdownClosesIdleConnectionsAndAbortsTheRestInTime(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		for range 20 {
			connect(t, b)
		}
		p := connect(t, b)
		o := p.open("t", 0)
		p.write(run(protocol.LevelTopic, o.Handle, 1, sized(1, 512<<10))) // more than the slow connection buffers
		_, refused := p.ack(o.Handle)
		require.Nil(t, refused)
		slow := tiny(t, b)
		h := slow.open("t", 0)
		slow.subscribe(h.Handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 40})
		head, _ := slow.frame() // and no more: a run that has not begun would hold nobody up
		require.Equal(t, protocol.MagicDeliver, head.Magic())
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
		defer cancel()
		require.ErrorIs(t, b.Server.Shutdown(ctx), context.DeadlineExceeded)
		require.Equal(t, uint64(0), stat(b, "connections"))
		_, err := b.Dial(t.Context(), "tcp", b.Addr())
		require.ErrorIs(t, err, syscall.ECONNREFUSED)
	})
}

func TestShutdownAndCloseAreRepeatable(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := connect(t, b)
		require.NoError(t, c.nc.Close())
		for range 2 {
			require.NoError(t, b.Server.Shutdown(t.Context()))
			require.NoError(t, b.Server.Close())
		}
	})
}

func TestShutdownDoesNotWaitForConsumersToCatchUp(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		o := p.open("t", 0)
		p.load(o.Handle, 4*protocol.MaxDeliver)
		c := connect(t, b)
		h := c.open("t", 0)
		c.subscribe(h.Handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 40})
		c.deliver()
		stopped := make(chan struct{})
		go func() { defer close(stopped); b.Stop() }()
		synctest.Wait()
		size := 0
		for {
			f, err := c.r.Next()
			if err != nil {
				break
			}
			if h := protocol.HeaderOf(f); h.Magic() == protocol.MagicData {
				_, err := protocol.CheckStored(f, protocol.MaxDataFrame)
				require.NoError(t, err)
				size += len(f)
			}
		}
		require.Less(t, size, protocol.MaxDeliver+1, "it was ended behind a whole run")
		require.NoError(t, p.nc.Close())
		require.NoError(t, c.nc.Close())
		<-stopped
	})
}

func TestProduceIsAckedBeforeAnErrorEndsTheConnection(t *testing.T) {
	onEachNetwork(t, func(t *testing.T) {
		b := startBroker(t)
		p := connect(t, b)
		o := p.open("t", 0)
		p.write(append(run(protocol.LevelDurable, o.Handle, 9, batch("v")), header(0x21, 0, 0, 0)...))
		_, refused := p.ack(o.Handle)
		require.Nil(t, refused)
		h, body := p.frame()
		require.Equal(t, protocol.MagicGoAway, h.Magic())
		require.Equal(t, uint64(9), h.Offset(), "the last run that was answered")
		require.Equal(t, protocol.BadFrame, errorOf(h.GoAwayStatus(), body).Code)
		p.eof()
	})
}

func TestShutdownDoesNotWaitForUnauthenticatedPeers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) { o.Handshake = time.Hour }})
		dial(t, b.Addr())
		half := dial(t, b.Addr())
		half.write(header(0x11, 0, 100, 0))
		synctest.Wait()
		require.EqualValues(t, 2, stat(b, "connections"))
		b.Stop() // fails the test when it has to cut connections
	})
}

// TestTopicCreationAndDeletionUnderLoad deletes and creates a topic while clients write to it and read
// from it: every run is answered with success or with the reason.
func TestTopicCreationAndDeletionUnderLoad(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		admin := connect(t, b)
		stop, acked := make(chan struct{}), make(chan struct{})
		var clients sync.WaitGroup
		for i := range 4 {
			p := connect(t, b)
			clients.Go(func() {
				for open := true; open; {
					select {
					case <-stop:
						open = false
					default:
						p.churn(protocol.Level(1+i%2), stop, acked)
					}
				}
			})
		}
		for range 30 {
			for range 20 {
				<-acked
			}
			admin.must(admin.call(protocol.OpTopicDelete, 0, 0, "t", nil))
		}
		close(stop)
		clients.Wait()
	})
}

// churn opens topic t, subscribes to it and publishes until it is gone. It reports each success on acked
// if there is a listener.
func (p *peer) churn(level protocol.Level, stop <-chan struct{}, acked chan<- struct{}) {
	var reply protocol.OpenReply
	h, body := p.call(protocol.OpOpen, 0, 0, "t", &protocol.Open{})
	if h.Status() != protocol.OK || reply.Decode(body) != nil {
		return
	}
	sub := protocol.Subscribe{Subscription: reply.Handle, From: protocol.Start, Credit: 1 << 40}
	p.send(protocol.OpSubscribe, 0, 0, reply.Handle, "", &sub)
	for open := true; open; {
		select {
		case <-stop:
			open = false
		default:
		}
		p.write(run(level, reply.Handle, 1, batch("a", "b")))
		switch code := p.until(protocol.MagicAck, 0); code {
		case protocol.OK:
			select {
			case acked <- struct{}{}:
			default:
			}
		case protocol.UnknownTopic:
			open = false
		default:
			p.t.Errorf("ack %s", code.Name())
		}
	}
	closing := p.send(protocol.OpClose, 0, 0, reply.Handle, "", nil)
	p.until(protocol.MagicResponse, closing)
}

// until reads up to the next frame of that class, a response up to that correlation id, and
// returns its status.
func (p *peer) until(m protocol.Magic, correlation uint64) protocol.Code {
	for {
		f, err := p.r.Next()
		if err != nil {
			p.t.Error(err)
			return protocol.UnknownTopic
		}
		h := protocol.HeaderOf(f)
		switch {
		case h.Magic() != m:
		case m == protocol.MagicAck:
			return h.AckStatus()
		case h.Correlation() == correlation:
			return h.Status()
		}
	}
}

func TestDrainDoesNotAppendARunSentAfterItClosedTheConnection(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, h := queueOn(t)
		stopped := make(chan error, 1)
		go func() { stopped <- b.Server.Shutdown(t.Context()) }()
		p.eof()
		for range 2 {
			p.write(run(protocol.LevelTopic, h, 1, batch("late")))
			synctest.Wait()
		}
		require.NoError(t, p.nc.Close())
		require.NoError(t, <-stopped)
		require.Zero(t, partition(t, b, "t", 0).PartLog().Visible().Offset)
	})
}

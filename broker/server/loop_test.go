package server_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// publisher publishes one message to each partition of a topic with each write.
type publisher struct {
	*peer
	handles []uint32
}

func newPublisher(p *peer, topic string) *publisher {
	first := p.open(topic, 0)
	u := &publisher{peer: p, handles: []uint32{first.Handle}}
	for n := uint32(1); n < first.Partitions; n++ {
		u.handles = append(u.handles, p.open(topic, n).Handle)
	}
	return u
}

func (u *publisher) post() {
	var all []byte
	for _, h := range u.handles {
		all = append(all, run(protocol.LevelTopic, h, 1, batch("v"))...)
	}
	u.write(all)
}

func (u *publisher) requireAcks(want protocol.Code) {
	for range u.handles {
		h, _ := u.frame()
		require.Equal(u.t, protocol.MagicAck, h.Magic())
		require.Equal(u.t, want, h.AckStatus())
	}
}

// hasLoops reports whether loops can poll the test's network.
func hasLoops() bool { return runtime.GOOS == "linux" || inVirtualTime() }

// inLoop publishes until a loop has served the connection several times, which is enough for the journal to be used.
func (u *publisher) inLoop(b *brokertest.Broker) *publisher {
	if !hasLoops() {
		u.t.Skip("loops serve TCP connections only on Linux")
	}
	want := stat(b, "loop_passes") + 20
	for i := 0; stat(b, "loop_passes") < want; i++ {
		require.Less(u.t, i, 5000, "no loop takes the connection")
		u.post()
		u.requireAcks(protocol.OK)
	}
	return u
}

// requirePong requires that the next frame answers a new PING, so no ACK was sent before it.
func (p *peer) requirePong() {
	p.write(pingFrame())
	h, _ := p.frame()
	require.Equal(p.t, protocol.MagicPong, h.Magic())
}

func pingFrame() []byte {
	var h protocol.Header
	h.PutPing(protocol.MagicPing, 0, 0)
	return h[:]
}

func withPartitions(n uint64) protocol.Setting {
	return protocol.Setting{ID: protocol.SettingPartitions, Value: n}
}

// obstacle blocks the callers of pass from hold until release.
type obstacle struct {
	held    atomic.Bool
	reached chan struct{}
	open    chan struct{}
	release func()
}

func newObstacle() *obstacle {
	o := &obstacle{reached: make(chan struct{}, 1), open: make(chan struct{})}
	o.release = sync.OnceFunc(func() { close(o.open) })
	return o
}

// hold runs cause, and returns when a caller is blocked.
func (o *obstacle) hold(cause func()) {
	o.held.Store(true)
	cause()
	<-o.reached
}

func (o *obstacle) pass() {
	if !o.held.Load() {
		return
	}
	select {
	case o.reached <- struct{}{}:
	default:
	}
	<-o.open
}

func flushesMessages(op vfs.Op) bool {
	return op.Kind == vfs.OpSync && (strings.HasSuffix(op.Name, ".wal") || strings.HasPrefix(op.Name, "JOURNAL"))
}

// withLoops starts a broker with so many loops of each kind, and calls decide before each disk operation. Nothing is
// flushed without a request.
func withLoops(t *testing.T, loops int, decide func(vfs.Op) error) *brokertest.Broker {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2 * loops))
	return startBroker(t, brokertest.Options{Broker: func(o *broker.Options) {
		o.FS, o.WriteBehindInterval = vfs.Fault(o.FS, decide), time.Hour
	}})
}

func TestLoopAppendsAndFlushesOnceForAllReadyConnections(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const partitions = 12
		disk := newObstacle()
		defer disk.release()
		var flushes atomic.Int64
		b := withLoops(t, 1, func(op vfs.Op) error {
			if flushesMessages(op) {
				flushes.Add(1)
				disk.pass()
			}
			return nil
		})
		connect(t, b).create("t", withPartitions(partitions))
		var all []*publisher
		for range 8 {
			all = append(all, newPublisher(connect(t, b), "t").inLoop(b))
		}
		disk.hold(all[0].post)
		for _, u := range all[1:] {
			u.post()
		}
		flushes.Store(0)
		appends := stat(b, "appends")
		disk.release()
		for _, u := range all {
			u.requireAcks(protocol.OK)
		}
		require.EqualValues(t, partitions, stat(b, "appends")-appends)
		require.EqualValues(t, 1, flushes.Load())
	})
}

func TestLoopWithAHungFlushDelaysOnlyItsAcks(t *testing.T) {
	for _, partitions := range []uint64{1, 12} { // the segment is flushed, or the journal
		for result, code := range map[error]protocol.Code{nil: protocol.OK, syscall.EIO: protocol.StorageFailed} {
			t.Run(fmt.Sprint(partitions, " ", code), func(t *testing.T) {
				raceOnEachNetwork(t, func(t *testing.T) { hangFlush(t, partitions, result, code) })
			})
		}
	}
}

func hangFlush(t *testing.T, partitions uint64, result error, code protocol.Code) {
	disk := newObstacle()
	defer disk.release()
	b := withLoops(t, 1, func(op vfs.Op) error {
		if !flushesMessages(op) || !disk.held.Load() {
			return nil
		}
		disk.pass()
		return result
	})
	consumer := connect(t, b)
	consumer.create("t", withPartitions(partitions))
	consumer.create("loose", floor(protocol.LevelWritten))
	written := newPublisher(connect(t, b), "loose").inLoop(b)
	victim, late := newPublisher(connect(t, b), "t"), newPublisher(connect(t, b), "t").inLoop(b)
	loose := victim.open("loose", 0)
	victim.inLoop(b)
	consumer.subscribe(consumer.open("loose", 0).Handle, 1, protocol.Subscribe{From: protocol.End, Credit: 1 << 20})

	disk.hold(victim.post)
	written.post()
	written.requireAcks(protocol.OK)
	consumer.collect(loose.End, 1)
	if inVirtualTime() {
		require.Zero(t, stat(b, "loop_stalls"), "other connections do not even wait for the timer")
	}
	victim.requirePong()
	victim.publish(loose.Handle, protocol.LevelWritten, "v")
	victim.must(victim.call(protocol.OpStats, 0, 0, "", nil))
	runs := stat(b, "runs")
	late.post()
	requireSettled(t, func() bool { return stat(b, "runs") == runs+partitions })
	late.requirePong()
	if inVirtualTime() {
		require.EqualValues(t, 1, stat(b, "loop_stalls"), "later passes do not wait for the same disk")
	}

	disk.release()
	victim.requireAcks(code)
	late.requireAcks(code)
	if result == nil {
		victim.inLoop(b)
	}
}

func TestLoopRefusesTheRunsOfAFailedFlush(t *testing.T) {
	for _, partitions := range []uint64{1, 12} {
		testenv.Run(t, func(t *testing.T) {
			var failing atomic.Bool
			b := withLoops(t, 1, func(op vfs.Op) error {
				if flushesMessages(op) && failing.Load() {
					return syscall.EMFILE // means THROTTLED, but only if nothing was stored
				}
				return nil
			})
			connect(t, b).create("t", withPartitions(partitions))
			u := newPublisher(connect(t, b), "t").inLoop(b)
			runs := stat(b, "loop_runs")
			failing.Store(true)
			u.post()
			u.requireAcks(protocol.StorageFailed)
			require.Equal(t, runs+partitions, stat(b, "loop_runs"))
		})
	}
}

// The stuck append seals a segment. It shares its pass with runs for other partitions.
func TestLoopWithAHungAppendDelaysNoOtherPartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		flush, create := newObstacle(), newObstacle()
		defer flush.release()
		defer create.release()
		b := withLoops(t, 1, func(op vfs.Op) error {
			if flushesMessages(op) {
				flush.pass()
			} else if op.Kind == vfs.OpCreate {
				create.pass()
			}
			return nil
		})
		connect(t, b).create("small", protocol.Setting{ID: protocol.SettingSegmentBytes, Value: 64 << 10})
		stuck := newPublisher(connect(t, b), "small")
		stuck.publish(stuck.handles[0], protocol.LevelTopic, strings.Repeat("x", 61<<10))
		stuck.inLoop(b)
		var others []*publisher
		for i := range 6 {
			others = append(others, newPublisher(connect(t, b), fmt.Sprint("t", i)).inLoop(b))
		}
		flush.hold(others[0].post)
		stuck.write(run(protocol.LevelTopic, stuck.handles[0], 1, batch(strings.Repeat("x", 3<<10))))
		for _, u := range others[1:] {
			u.post()
		}
		create.hold(flush.release)
		for _, u := range others {
			u.requireAcks(protocol.OK)
			require.EqualValues(t, 22, u.publish(u.handles[0], protocol.LevelTopic, "v"), "each run is appended once")
		}
		require.EqualValues(t, 1, stat(b, "loop_stalls"))
		create.release()
		stuck.requireAcks(protocol.OK)
		require.EqualValues(t, 22, stuck.publish(stuck.handles[0], protocol.LevelTopic, "v"))
	})
}

func TestLoopContinuesWithoutAConnectionWhoseChecksHang(t *testing.T) {
	raceOnEachNetwork(t, func(t *testing.T) {
		defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
		check := newObstacle()
		defer check.release()
		b := startBroker(t, brokertest.Options{Server: func(o *server.Options) {
			o.Refuse = func(string) error {
				check.pass()
				return nil
			}
		}})
		stuck, other := newPublisher(connect(t, b), "t").inLoop(b), newPublisher(connect(t, b), "t").inLoop(b)
		check.hold(stuck.post)
		check.held.Store(false)
		stuck.post()
		other.inLoop(b)
		check.release()
		stuck.requireAcks(protocol.OK)
		stuck.requireAcks(protocol.OK)
	})
}

// Each connection sends numbered batches, which the broker refuses out of order, mixed with everything that moves a
// connection between the loops and its reader. Frames are split between writes, and some disk operations are slow.
func TestLoopsKeepOrderWhileConnectionsChangePaths(t *testing.T) {
	raceOnEachNetwork(t, func(t *testing.T) {
		var flushes atomic.Int64
		slow := !inVirtualTime() // there, time stops while a goroutine waits for a log's lock
		b := withLoops(t, 3, func(op vfs.Op) error {
			if slow && (flushesMessages(op) || op.Kind == vfs.OpWritev) && flushes.Add(1)%100 == 0 {
				time.Sleep(8 * time.Millisecond)
			}
			return nil
		})
		connect(t, b).create("t", withPartitions(3), floor(protocol.LevelWritten))
		var producers sync.WaitGroup
		for id := range uint64(6) {
			u := newPublisher(connect(t, b), "t")
			producers.Go(func() { u.changePaths(id + 1) })
		}
		producers.Wait()
		require.Equal(t, hasLoops(), stat(b, "loop_runs") > 0)
		require.Less(t, stat(b, "loop_runs"), stat(b, "runs"))
		end := uint64(0)
		for n := range uint32(3) {
			end += connect(t, b).open("t", n).End
		}
		require.Equal(t, stat(b, "runs"), end)
	})
}

func (u *publisher) changePaths(id uint64) {
	rng := rand.New(rand.NewPCG(id, 0))
	level := protocol.LevelDurable
	sequences, ends := map[uint32]uint32{}, map[uint32]uint64{}
	for range 150 {
		var out []byte
		answers := 0
		for range 1 + rng.IntN(4) {
			value := "v"
			switch rng.IntN(100) {
			case 0, 1:
				level = protocol.LevelDurable + protocol.LevelWritten - level
			case 2:
				value = strings.Repeat("v", 70<<10)
			case 3:
				out = append(out, pingFrame()...)
				answers++
			}
			h := u.handles[rng.IntN(len(u.handles))]
			out = append(out, run(level, h, 1, attributed(protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: id, FirstSequence: sequences[h]}, value))...)
			sequences[h]++
			answers++
		}
		cut := rng.IntN(len(out))
		u.write(out[:cut])
		runtime.Gosched()
		u.write(out[cut:])
		for range answers {
			if h, _ := u.frame(); h.Magic() != protocol.MagicPong {
				require.Equal(u.t, protocol.OK, h.AckStatus())
				require.GreaterOrEqual(u.t, h.Offset(), ends[h.Handle()])
				ends[h.Handle()] = h.Offset() + 1
			}
		}
	}
}

func TestLoopStopsReadingAConnectionThatReadsNoAcks(t *testing.T) {
	onEachNetwork(t, func(t *testing.T) {
		b := withLoops(t, 1, func(vfs.Op) error { return nil })
		connect(t, b).create("t", floor(protocol.LevelWritten))
		deaf := newPublisher(tiny(t, b), "t").inLoop(b)
		other := newPublisher(connect(t, b), "t").inLoop(b)
		const each = 500
		flood := slices.Repeat(run(protocol.LevelTopic, deaf.handles[0], 1, batch("v")), each)
		// In real time a pass can stall. The reader then has the connection, and blocks in its own write.
		stalls := stat(b, "loop_stalls")
		stopped := func() bool { return stat(b, "backpressure_waits") > 0 || stat(b, "loop_stalls") > stalls }
		sent := 0
		for ; !stopped(); sent += each {
			require.Less(t, sent, 200_000, "its acks pile up")
			runs := stat(b, "runs")
			deaf.write(flood)
			requireSettled(t, func() bool { return stat(b, "runs") == runs+each || stopped() })
		}
		other.inLoop(b)
		next := uint64(0)
		for range sent {
			h, refused := deaf.ack(deaf.handles[0])
			require.True(t, refused == nil && h.Offset() >= next)
			next = h.Offset() + 1
		}
	})
}

func TestLoopLeavesOtherWorkToTheReader(t *testing.T) {
	for name, do := range map[string]func(*publisher){
		"a large run": func(u *publisher) { u.publish(u.handles[0], protocol.LevelTopic, strings.Repeat("x", 100<<10)) },
		"a ping":      (*publisher).requirePong,
		"a subscription": func(u *publisher) {
			u.subscribe(u.open("other", 0).Handle, 1, protocol.Subscribe{From: protocol.End})
			for range 5 {
				u.publish(u.handles[0], protocol.LevelTopic, "v")
			}
		},
		"requests between publishes": func(u *publisher) {
			for range 5 {
				u.requirePong()
				u.publish(u.handles[0], protocol.LevelTopic, "v")
				synctest.Wait()
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				u := newPublisher(connect(t, b), "t").inLoop(b)
				runs := stat(b, "loop_runs")
				do(u)
				synctest.Wait()
				require.Equal(t, runs, stat(b, "loop_runs"))
				require.Zero(t, stat(b, "loop_connections"))
			})
		})
	}
}

func TestLoopEnforcesQuotasAndChangedRights(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		root := s.as("root")
		s.user("app", access.RoleProducer)
		u := newPublisher(s.as("app"), "t").inLoop(s.Broker)
		runs := stat(s.Broker, "loop_runs")
		root.must(root.call(protocol.OpUserPut, 0, 0, "app", &access.UserPut{What: access.UserQuotas, Quotas: access.Quotas{Messages: 1}}))
		u.publish(u.handles[0], protocol.LevelTopic, make([]string, 100)...)
		u.post()
		u.requireAcks(protocol.Throttled)
		root.must(root.call(protocol.OpUserPut, 0, 0, "app", &access.UserPut{What: access.UserRoles}))
		u.post()
		u.requireAcks(protocol.Denied)
		require.Equal(t, runs+3, stat(s.Broker, "loop_runs"))
		root.must(root.call(protocol.OpUserDelete, 0, 0, "app", nil))
		u.eof()
	})
}

func TestLoopReleasesConnectionsThatEnd(t *testing.T) {
	for name, end := range map[string]func(*brokertest.Broker, *publisher){
		"half-closed": func(_ *brokertest.Broker, u *publisher) {
			u.post()
			u.closeWrite()
			u.requireAcks(protocol.OK)
		},
		"a bad frame after a run": func(_ *brokertest.Broker, u *publisher) {
			u.write(append(run(protocol.LevelTopic, u.handles[0], 1, batch("v")), header(byte(protocol.MagicProduce), 1, 0, 0)...))
			u.write([]byte{0})
			u.requireAcks(protocol.OK)
		},
		"dropped": func(b *brokertest.Broker, _ *publisher) { b.DropConnections() },
		"drained": func(b *brokertest.Broker, _ *publisher) { go b.Server.Shutdown(context.Background()) },
	} {
		t.Run(name, func(t *testing.T) {
			raceOnEachNetwork(t, func(t *testing.T) {
				b := startBroker(t)
				u := newPublisher(connect(t, b), "t").inLoop(b)
				end(b, u)
				u.eof()
				require.NoError(t, u.nc.Close())
				requireSettled(t, func() bool { return stat(b, "connections")+stat(b, "loop_connections")+stat(b, "bytes_buffered") == 0 })
				require.Zero(t, stat(b, "connections_cut_silent"))
			})
		})
	}
}

func TestOnlyAnInterruptedRequestPreparesFurtherPartitions(t *testing.T) {
	for interrupted, want := range map[bool]int{false: 2, true: 6} {
		testenv.Run(t, func(t *testing.T) {
			b := testenv.Start(t)
			connect(t, b).create("t", withPartitions(6))
			u := newPublisher(connect(t, b), "t")
			u.open("other", 0)
			u.handles = u.handles[:2]
			request := slices.Concat(run(protocol.LevelTopic, u.handles[0], 1, batch("v")), run(protocol.LevelTopic, u.handles[1], 1, batch("v")))
			if interrupted {
				request = append(request, request[0])
			}
			u.write(request)
			u.requireAcks(protocol.OK)
			require.EqualValues(t, want, stat(b, "open_segments"))
			testenv.Sleep(time.Minute)
			require.Zero(t, stat(b, "open_segments"), "a prepared log becomes idle without an append")
		})
	}
}

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// publishLimit ends the publishing of slow brokers; the rate is that of what was answered.
const publishLimit = 6 * time.Second

// load is how messages are published.
type load struct {
	producers, batch, n int
	warm                int           // batches of each producer before the clock runs
	limit               time.Duration // 0 = publishLimit
}

// rate sets the message count, duration and rate.
func (r *Result) rate(n int, d time.Duration) {
	r.Messages, r.Seconds, r.Rate = n, d.Seconds(), float64(n)/d.Seconds()
}

// connector connects a producer. flush returns when everything that was sent is answered.
type connector func(id int) (send func([][]byte) error, flush func() error, err error)

// lockstep connects producers that send their next batch after the response to the last.
func lockstep(p peer.Batcher) connector {
	return func(id int) (func([][]byte) error, func() error, error) {
		send, err := p.Batch(id)
		return send, func() error { return nil }, err
	}
}

// publish runs a load in lockstep.
func publish(p peer.Batcher, r *Result, l load) error { return l.run(r, lockstep(p)) }

// flushing publishes by single messages and a flush where the client has that, else by its batches.
func flushing(p driver) peer.Batcher {
	if f, ok := p.(peer.Flusher); ok {
		return batcher(f.Async)
	}
	return p.(peer.Batcher)
}

// sending waits for each message where the client has a call for that, else for its batches.
func sending(p driver) peer.Batcher {
	if f, ok := p.(peer.Flusher); ok {
		return batcher(f.Send)
	}
	return p.(peer.Batcher)
}

// batcher is a function as a peer.Batcher.
type batcher func(id int) (func([][]byte) error, error)

func (f batcher) Batch(id int) (func([][]byte) error, error) { return f(id) }

// stream has each producer send in the fastest way of its broker.
func stream(p peer.Streamer, r *Result, l load) error { return l.run(r, p.Stream) }

func (l load) run(r *Result, connect connector) error {
	run, err := l.connect(r.Size, connect)
	if err != nil {
		return err
	}
	return run(r)
}

// producer is a connected client with the messages of its batch.
type producer struct {
	send     func([][]byte) error
	flush    func() error
	messages [][]byte
}

// connect opens the producers. Each call of the result runs the load once.
func (l load) connect(size int, connect connector) (func(*Result) error, error) {
	list, err := l.open(size, connect)
	return func(r *Result) error { return l.send(r, list) }, err
}

// open connects and warms up the producers.
func (l load) open(size int, connect connector) ([]producer, error) {
	list := make([]producer, l.producers)
	for i := range list {
		send, flush, err := connect(i)
		if err != nil {
			return nil, err
		}
		messages := make([][]byte, l.batch)
		for k := range messages {
			messages[k] = payload(size, i*1000+k)
		}
		for range l.warm {
			if err := send(messages); err != nil {
				return nil, err
			}
		}
		if err := flush(); err != nil {
			return nil, err
		}
		list[i] = producer{send, flush, messages}
	}
	return list, nil
}

func (l load) send(r *Result, list []producer) error {
	var sent atomic.Int64
	var group sync.WaitGroup
	errs := make([]error, l.producers)
	began := time.Now()
	for i, one := range list {
		group.Go(func() {
			share := max(l.batch, l.n/l.producers)
			for left := share; left > 0 && errs[i] == nil && time.Since(began) < cmp.Or(l.limit, publishLimit); left -= l.batch {
				k := min(l.batch, left)
				errs[i] = one.send(one.messages[:k])
				sent.Add(int64(k))
			}
			errs[i] = errors.Join(errs[i], one.flush())
		})
	}
	group.Wait()
	r.rate(int(sent.Load()), time.Since(began))
	return errors.Join(errs...)
}

// read has each consumer read and hash n messages.
func read(p peer.Reader, r *Result, consumers, n int) error {
	var group sync.WaitGroup
	errs, bytes := make([]error, consumers), make([]int, consumers)
	began := time.Now()
	for i := range consumers {
		group.Go(func() {
			var sum uint64
			size := 0
			errs[i] = p.Read(n, func(b []byte) {
				sum += xxhash.Sum64(b)
				size += len(b)
			})
			bytes[i] = size
			touched.Add(sum)
		})
	}
	group.Wait()
	r.rate(n*consumers, time.Since(began))
	for i, size := range bytes {
		if want := n * r.Size; errs[i] == nil && size != want {
			errs[i] = fmt.Errorf("consumer %d got %d bytes of %d", i, size, want)
		}
	}
	return errors.Join(errs...)
}

// reread reads the same n messages with one new consumer after another, until window has passed.
func reread(p peer.Reader, r *Result, n int, window time.Duration) error {
	began := time.Now()
	for total := n; ; total += n {
		if err := read(p, r, 1, n); err != nil || time.Since(began) >= window {
			r.rate(total, time.Since(began))
			return err
		}
	}
}

// touched keeps the compiler from eliminating the hashing.
var touched atomic.Uint64

// work is the time until all messages are acked one by one.
func work(p peer.Worker, r *Result, n int) error {
	began := time.Now()
	err := p.Work(4, n, func(b []byte) { touched.Add(xxhash.Sum64(b)) })
	r.rate(n, time.Since(began))
	return err
}

// handle is the time until n messages, or as many as limit allows, are handled and their acks answered.
func handle(p peer.Handler, r *Result, n int, limit time.Duration) error {
	ctx, stop := context.WithTimeout(context.Background(), limit)
	defer stop()
	var handled atomic.Int64
	began := time.Now()
	err := p.Handle(ctx, 4, func([]byte) {
		if handled.Add(1) == int64(n) {
			stop()
		}
	})
	r.rate(int(handled.Load()), time.Since(began))
	return err
}

// arrivals counts what a consumer got, and how late.
type arrivals struct {
	want int
	warm int // initial messages that are not measured
	all  chan struct{}

	// guarded by mu
	mu    sync.Mutex
	seen  int
	early int
	late  gauge.Histogram
}

func expect(n, warm int) *arrivals { return &arrivals{want: n, warm: warm, all: make(chan struct{})} }

// see takes a message that begins with the time at which it was due.
func (a *arrivals) see(b []byte) {
	late := time.Now().UnixNano() - dueOf(b)
	a.mu.Lock()
	defer a.mu.Unlock()
	if late < 0 {
		a.early++
	}
	if a.seen++; a.seen > a.warm {
		a.late.Record(late)
	}
	if a.seen == a.want {
		close(a.all)
	}
}

// await waits for the last one and sets the result.
func (a *arrivals) await(r *Result, patience time.Duration) {
	select {
	case <-a.all:
	case <-time.After(patience):
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	summary := a.late.Latency()
	r.Messages, r.Lost, r.Early, r.LatencyUS = a.seen, a.want-a.seen, a.early, &summary
}

// latencyRate is how many messages per second the item latency sends.
const latencyRate = 5000

// follow connects a producer and a consumer. Each call of the result measures the latency of n messages, of which the
// first warm do not count.
func follow(p peer.Follower, n, warm int) (func(*Result) error, error) {
	var current atomic.Pointer[arrivals]
	if err := p.Follow(func(b []byte) { current.Load().see(b) }); err != nil {
		return nil, err
	}
	send, err := p.Single()
	time.Sleep(200 * time.Millisecond) // the consumer subscribes
	return func(r *Result) error {
		current.Store(expect(n, warm))
		return latency(send, latencyRate, current.Load(), r)
	}, err
}

// pipelining connects producers that wait for responses only at the end of a load.
func pipelining(c peer.Pipeliner, acked func([]byte)) connector {
	return func(id int) (func([][]byte) error, func() error, error) { return c.Pipeline(id, acked) }
}

// steady connects ten producers. Each call of the result has them send in turn at a fixed rate, and measures the time
// until each message is acknowledged.
func steady(c peer.Cluster, perSecond int, window time.Duration) (func(*Result) error, error) {
	var current atomic.Pointer[arrivals]
	l := load{producers: 10, batch: 100, warm: 10}
	warmUp := l.producers * l.batch * l.warm
	current.Store(expect(warmUp, warmUp))
	list, err := l.open(messageSize, pipelining(c, func(b []byte) { current.Load().see(b) }))
	if err != nil {
		return nil, err
	}
	current.Load().await(new(Result), patience)
	sent := 0
	send := func(b []byte) error {
		sent++
		return list[sent%len(list)].send([][]byte{b})
	}
	return func(r *Result) error {
		current.Store(expect(int(window.Seconds()*float64(perSecond)), 0))
		return latency(send, perSecond, current.Load(), r)
	}, nil
}

// latency sends single messages at a fixed rate. Latency counts from the scheduled send time, so a stall also delays
// the following messages.
func latency(send func([]byte) error, perSecond int, a *arrivals, r *Result) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	due := time.Now()
	for i := range a.want {
		sleepUntil(due)
		b := payload(r.Size, i)
		setDue(b, due)
		if err := send(b); err != nil {
			return err
		}
		due = due.Add(time.Second / time.Duration(perSecond))
	}
	a.await(r, 10*time.Second)
	return nil
}

// delay schedules messages that are due evenly over 2 to 4 s from when each is sent.
func delay(p peer.Scheduler, r *Result, n int) error {
	a := expect(n, 0)
	if err := p.Follow(a.see); err != nil {
		return err
	}
	put, flush, err := p.Schedule()
	if err != nil {
		return err
	}
	began := time.Now()
	for i := range n {
		due := time.Now().Add(2*time.Second + time.Duration(i*7919%2000)*time.Millisecond)
		if r.Peer == "beanstalkd" { // it supports only whole seconds
			due = time.Now().Add(time.Duration(2+i%3) * time.Second)
		}
		b := payload(r.Size, i)
		setDue(b, due)
		if err := put(b, due); err != nil {
			return err
		}
	}
	if err := flush(); err != nil {
		return err
	}
	r.Seconds = time.Since(began).Seconds()
	a.await(r, 30*time.Second)
	return nil
}

// sleepUntil sleeps by nanosleep(2): timers of the Go runtime round short waits up to 1 ms.
func sleepUntil(t time.Time) {
	for d := time.Until(t); d > 0; d = time.Until(t) {
		ts := unix.NsecToTimespec(int64(d))
		_ = unix.Nanosleep(&ts, nil) // the loop handles an early wake-up
	}
}

// dueSize is the number of digits with which a message begins: nanoseconds since 1970.
const dueSize = 19

// setDue writes the time at which a message is due at its beginning.
func setDue(b []byte, t time.Time) {
	for i, ns := dueSize-1, t.UnixNano(); i >= 0; i, ns = i-1, ns/10 {
		b[i] = byte('0' + ns%10)
	}
}

func dueOf(b []byte) (ns int64) {
	for _, c := range b[:dueSize] {
		ns = ns*10 + int64(c-'0')
	}
	return ns
}

// payload is text without line ends, so that peers which frame by lines do the same work.
func payload(size, seed int) []byte {
	b := make([]byte, max(size, dueSize))
	x := uint32(seed)*2654435761 + 1
	for i := range b {
		x = x*1664525 + 1013904223
		b[i] = 'a' + byte(x>>24)%26
	}
	return b
}

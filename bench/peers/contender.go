package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"
)

// contender is one side of a running row.
type contender struct {
	workload
	side     side
	server   *server
	driver   driver
	link     *delayedLink     // between the clients and the server; nil without a round trip
	external *externalClients // if the load has them
	values   [][]byte
	window   time.Duration // of a turn
	readBack bool
	prepare  func(bytes int64) error
	lastSize int64 // about the bytes that the last turn wrote

	// CPU time of Kafka in the measured parts of this turn
	compilerTime, jvmTime time.Duration

	// set by openTopic
	topic     string
	producers []*producer
	handled   int // messages that workers have finished
	audience  audience
	live      *contender // the steady load beside a backlog
	closers   []func(context.Context) error
}

// events returns distinct JSON texts that compress about as application logs do. No batch has one twice.
func events(size int) [][]byte {
	r := rand.New(rand.NewPCG(1, 2))
	states := []string{"created", "paid", "packed", "shipped", "returned"}
	values := make([][]byte, 20011)
	for i := range values {
		v := fmt.Appendf(make([]byte, 0, size+100), `{"trace":"%016x","items":[`, r.Uint64())
		for len(v) < size {
			v = fmt.Appendf(v, `{"product":"sku-%d","quantity":%d,"price":%d.99,"currency":"EUR","status":%q},`,
				r.IntN(100000), r.IntN(9), r.IntN(200), states[r.IntN(len(states))])
		}
		values[i] = v[:size]
	}
	return values
}

// turn takes one measurement.
func (c *contender) turn(ctx context.Context) (t Turn, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(1+c.nodes)*patience+20*c.window)
	defer cancel()
	c.compilerTime, c.jvmTime = 0, 0
	if c.topic == "" {
		if err := c.openTopic(ctx); err != nil {
			return t, fmt.Errorf("preparing the topic: %w", err)
		}
	}
	if err := c.prepareMachine(); err != nil {
		return t, err
	}
	stolen, err := stolenDuring(func() (err error) {
		t, err = c.load.turn(c, ctx)
		return err
	})
	if err != nil {
		return t, err
	}
	t.Stolen = stolen
	if c.load.topicPerTurn {
		if err := errors.Join(c.checkCount(ctx), c.closeTopic(ctx)); err != nil {
			return t, err
		}
	}
	t.Compiling = float64(c.compilerTime) / float64(max(c.jvmTime, 1))
	brokers, gateways, err := c.server.usage()
	t.BrokerPeak, t.GatewayPeak = brokers.RSSPeak, gateways.RSSPeak
	return t, err
}

// pageReturnDelay is the time after which Linux in a virtual machine returns freed pages to its host. The disk can stand
// still for 0.3 s meanwhile, which would count only against the servers that flush.
const pageReturnDelay = 2 * time.Second

// smallTopic is the bytes of a topic whose pages are too few for such a pause.
const smallTopic = 32 << 20

// prepareMachine has memory touched and freed only for a turn that ends before the pages are returned.
func (c *contender) prepareMachine() error {
	if c.window < pageReturnDelay {
		return c.prepare(c.lastSize)
	}
	deletedMuch := c.load.topicPerTurn && (c.lastSize == 0 || c.lastSize > smallTopic) // 0 = the load does not tell
	if deletedMuch {
		time.Sleep(pageReturnDelay + time.Second)
	}
	return c.prepare(0)
}

// warmUpTurn takes a turn that is short even if the row's turns are long.
func (c *contender) warmUpTurn(ctx context.Context) (Turn, error) {
	if c.window > longestWarmUpTurn {
		defer c.setWindow(c.window)
		c.setWindow(longestWarmUpTurn)
	}
	return c.turn(ctx)
}

func (c *contender) setWindow(window time.Duration) {
	c.lastSize = int64(float64(c.lastSize) * window.Seconds() / c.window.Seconds())
	c.window = window
}

// neighbor returns a contender with the same server, client library and values. Its topic, once opened, is closed with c's.
func (c *contender) neighbor(w workload) *contender {
	n := &contender{workload: w, side: c.side, server: c.server, values: c.values, window: c.window, prepare: c.prepare}
	if f, ok := c.driver.(franz); ok {
		n.useFranz(f.fsync)
	} else {
		n.driver = native{c.server.native, w}
	}
	c.onClose(n.closeTopic)
	return n
}

// onClose makes closeTopic call f, before the functions that were added earlier.
func (c *contender) onClose(f func(context.Context) error) { c.closers = append(c.closers, f) }

// openTopic creates a topic and connects the clients.
func (c *contender) openTopic(ctx context.Context) error {
	topic := "t" + strconv.FormatUint(rand.Uint64(), 36)
	if err := c.driver.create(ctx, topic); err != nil {
		return err
	}
	c.topic = topic
	return c.load.connect(c, ctx)
}

func (c *contender) addProducers(ctx context.Context, n int) error {
	for range n {
		p, err := c.driver.producer(ctx, c.topic, len(c.producers))
		if err != nil {
			return err
		}
		c.producers = append(c.producers, p)
	}
	return nil
}

// closeTopic disconnects the clients and deletes the topic, if there is one.
func (c *contender) closeTopic(ctx context.Context) error {
	if c.topic == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	var err error
	for _, f := range slices.Backward(c.closers) {
		err = errors.Join(err, f(ctx))
	}
	for _, p := range c.producers {
		p.close()
	}
	topic := c.topic
	c.topic, c.producers, c.handled = "", nil, 0
	c.closers, c.live, c.audience = nil, nil, nil
	return errors.Join(err, c.removeTopic(ctx, topic))
}

func (c *contender) removeTopic(ctx context.Context, topic string) error {
	if err := c.driver.remove(ctx, topic); err != nil {
		return fmt.Errorf("deleting the topic: %w", err)
	}
	// Kafka deletes files in the background, which must not slow the next turn.
	return c.server.retry(ctx, func() error {
		left, err := c.server.kafkaSegments(topic)
		if len(left) > 0 {
			return fmt.Errorf("%s was not deleted", left[0])
		}
		return err
	})
}

// send gives producer i n messages.
func (c *contender) send(ctx context.Context, i, n int) {
	for range n {
		key, value := c.nextMessage(i)
		c.producers[i].send(ctx, key, value)
	}
}

// nextMessage counts a message of producer i as sent. If the client chooses among partitions, it has its own key.
func (c *contender) nextMessage(i int) (key, value []byte) {
	p := c.producers[i]
	p.sent++
	switch {
	case c.keys > 0:
		key = strconv.AppendInt(nil, int64(p.sent%c.keys), 36)
	case c.partitions > 1:
		key = strconv.AppendInt(nil, int64(i)<<32+int64(p.sent), 36)
	}
	return key, c.values[p.sent%len(c.values)]
}

// sent returns the number of messages in the topic.
func (c *contender) sent() (n int) {
	for _, p := range c.producers {
		n += p.sent
	}
	return n
}

// checkCount fails unless the open topic has as many messages as its producers sent.
func (c *contender) checkCount(ctx context.Context) error {
	if len(c.producers) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	var stored int
	err := c.server.retry(ctx, func() (err error) {
		stored, err = c.driver.count(ctx, c.topic)
		if errors.Is(err, errors.ErrUnsupported) {
			stored, err = c.sent(), nil
		}
		return err
	})
	if err == nil && stored != c.sent() {
		return fmt.Errorf("%d messages were acknowledged, but the topic has %d", c.sent(), stored)
	}
	return err
}

// timed measures work, which returns its number of messages.
func (c *contender) timed(work func() (int, error)) (Speed, error) {
	if c.side.jvm {
		compilerBefore, allBefore := threadTimes(c.server.brokers)
		defer func() {
			compiler, all := threadTimes(c.server.brokers)
			c.compilerTime += compiler - compilerBefore
			c.jvmTime += all - allBefore
		}()
	}
	before, err := c.server.cpu()
	if err != nil {
		return Speed{}, err
	}
	began := time.Now()
	n, err := work()
	if err != nil {
		return Speed{}, err
	}
	elapsed := time.Since(began)
	after, err := c.server.cpu()
	return Speed{Rate: float64(n) / elapsed.Seconds(), CPU: float64((after - before).Microseconds()) / float64(n)}, err
}

// repeat calls step at least once, and until the time of a turn is over.
func (c *contender) repeat(began time.Time, step func() error) error {
	for {
		if err := step(); err != nil || time.Since(began) >= c.window {
			return err
		}
	}
}

// concurrently calls f with 0 to n-1, and returns one of the errors.
func concurrently(n int, f func(i int) error) error {
	errs := make([]error, n)
	var group sync.WaitGroup
	for i := range n {
		group.Go(func() { errs[i] = f(i) })
	}
	group.Wait()
	return cmp.Or(errs...)
}

package kafkabench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"
)

// contender is one side of a running row.
type contender struct {
	Row
	side    Side
	server  *server
	driver  driver
	franz   franz // for the loads that only Kafka clients have
	jars    string
	values  [][]byte
	window  time.Duration
	prepare func(bytes int64) error
	written int64 // about the bytes of the last turn

	// set by openTopic
	topic     string
	producers []*producer
	group     *shareGroup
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

// turn takes one measurement. Loads that write much get a new topic each time.
func (c *contender) turn(ctx context.Context) (t Turn, err error) {
	ctx, cancel := context.WithTimeout(ctx, patience+20*c.window)
	defer cancel()
	compilerBefore, allBefore := threadTimes(c.server.brokers)
	if c.topic == "" {
		if err := c.openTopic(ctx); err != nil {
			return t, fmt.Errorf("preparing the topic: %w", err)
		}
	}
	if err := c.prepare(c.written); err != nil {
		return t, err
	}
	switch c.kind {
	case streaming, waiting:
		t, err = c.writeAndRead(ctx)
	case echoing:
		t.Load, err = c.echo(ctx)
	case sharing:
		t.Load, err = c.share(ctx)
	case tools:
		t, err = c.runTools(ctx)
	}
	if err != nil {
		return t, err
	}
	if c.kind == streaming || c.kind == tools {
		err = errors.Join(c.checkCount(ctx), c.closeTopic(ctx))
	}
	compiler, all := threadTimes(c.server.brokers)
	t.Compiling = float64(compiler-compilerBefore) / float64(max(all-allBefore, 1))
	brokers, brokerErr := usage(c.server.brokers)
	gateways, gatewayErr := usage(c.server.gateways)
	t.BrokerPeak, t.GatewayPeak = brokers.RSSPeak, gateways.RSSPeak
	return t, errors.Join(err, brokerErr, gatewayErr)
}

// openTopic creates a topic and connects the clients. Each producer writes to nearly every partition.
func (c *contender) openTopic(ctx context.Context) error {
	topic := "t" + strconv.FormatUint(rand.Uint64(), 36)
	if err := c.driver.create(ctx, topic); err != nil {
		return err
	}
	c.topic = topic
	switch c.kind {
	case tools:
		return nil
	case sharing:
		return c.joinGroup(ctx)
	}
	if err := c.addProducers(ctx, c.clients); err != nil {
		return err
	}
	return concurrently(c.clients, func(i int) error {
		c.send(ctx, i, 6*c.partitions)
		return c.producers[i].flush(ctx)
	})
}

func (c *contender) addProducers(ctx context.Context, n int) error {
	for range n {
		p, err := c.driver.producer(ctx, c.topic)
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
	for _, p := range c.producers {
		p.close()
	}
	if c.group != nil {
		c.group.close()
	}
	topic := c.topic
	c.topic, c.producers, c.group = "", nil, nil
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

// send gives producer i n messages, each with its own key.
func (c *contender) send(ctx context.Context, i, n int) {
	p := c.producers[i]
	for range n {
		p.sent++
		p.send(ctx, strconv.AppendInt(nil, int64(i)<<32+int64(p.sent), 36), c.values[p.sent%len(c.values)])
	}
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
		return err
	})
	if err == nil && stored != c.sent() {
		return fmt.Errorf("%d messages were acknowledged, but the topic has %d", c.sent(), stored)
	}
	return err
}

// timed measures work, which returns its number of messages.
func (c *contender) timed(work func() (int, error)) (Speed, error) {
	pids := slices.Concat(c.server.brokers, c.server.gateways)
	before, err := usage(pids)
	if err != nil {
		return Speed{}, err
	}
	began := time.Now()
	n, err := work()
	if err != nil {
		return Speed{}, err
	}
	elapsed := time.Since(began)
	after, err := usage(pids)
	return Speed{Rate: float64(n) / elapsed.Seconds(), CPU: float64((after.CPU - before.CPU).Microseconds()) / float64(n)}, err
}

// repeat calls step at least once, and until the time of a turn is over.
func (c *contender) repeat(began time.Time, step func() error) error {
	for {
		if err := step(); err != nil || time.Since(began) >= c.window {
			return err
		}
	}
}

// write runs the producers for a turn, and returns when all of their messages are acknowledged.
func (c *contender) write(ctx context.Context) (int, error) {
	before, began := c.sent(), time.Now()
	err := concurrently(c.clients, func(i int) error {
		p := c.producers[i]
		err := c.repeat(began, func() error {
			c.send(ctx, i, c.batch)
			if c.kind == waiting {
				return p.flush(ctx)
			}
			return p.failed.get()
		})
		return cmp.Or(err, p.flush(ctx))
	})
	n := c.sent() - before
	c.written = int64(n * c.size * c.Nodes)
	if c.compressed {
		c.written /= 4
	}
	return n, err
}

func (c *contender) writeAndRead(ctx context.Context) (t Turn, err error) {
	t.Load, err = c.timed(func() (int, error) { return c.write(ctx) })
	if err != nil || c.ReadText == "" {
		return t, err
	}
	n, bytes := c.sent(), 0
	t.Read, err = c.timed(func() (int, error) {
		return n, c.driver.read(ctx, c.topic, n, func(value []byte) { bytes += len(value) })
	})
	if err != nil {
		return t, err
	}
	if bytes != n*c.size {
		return t, fmt.Errorf("wrote %d bytes, but read %d", n*c.size, bytes)
	}
	stored, err := c.server.stored(ctx, c.topic)
	t.Stored = float64(stored) / float64(n)
	return t, err
}

// echo sends each message when the previous one is acknowledged and has reached a consumer.
func (c *contender) echo(ctx context.Context) (Speed, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	var consumer sync.WaitGroup
	defer consumer.Wait()
	defer cancel(nil)
	arrived := make(chan struct{}, 1)
	consumer.Go(func() {
		cancel(c.driver.read(ctx, c.topic, math.MaxInt, func([]byte) {
			select {
			case arrived <- struct{}{}:
			case <-ctx.Done():
			}
		}))
	})
	receive := func() error {
		select {
		case <-arrived:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	earlier := c.sent()
	for range earlier {
		if err := receive(); err != nil {
			return Speed{}, err
		}
	}
	return c.timed(func() (int, error) {
		err := c.repeat(time.Now(), func() error {
			c.send(ctx, 0, 1)
			if err := c.producers[0].flush(ctx); err != nil {
				return err
			}
			return receive()
		})
		return c.sent() - earlier, err
	})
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

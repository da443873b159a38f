package main

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// A virtual machine's speed drifts within seconds. Both sides of a row therefore keep running and are loaded in
// turn, and the row's ratio is the median of the ratios within a turn.

const (
	turnTime     = 500 * time.Millisecond
	messageSize  = 100       // bytes
	readBacklog  = 1_500_000 // messages
	queueBacklog = 300_000   // messages
)

// contender is a running side of a row.
type contender struct {
	*broker
	base    Result
	turn    func(*Result) error
	prepare func(last int) error // runs untimed before a turn; last is the number of messages in the previous one
	last    int
	results group
}

// compare measures a row that has a baseline.
func (s *session) compare(r row, ours, theirs *peer.Maker) error {
	return s.withContender(r.name, r.ours, ours, func(a *contender) error {
		return s.withContender(r.name, r.theirs, theirs, func(b *contender) error {
			order := []*contender{a, b}
			for turn := 1; turn <= s.turns; turn++ {
				for _, c := range order {
					if ok, err := c.takeTurn(turn); !ok {
						return err
					}
				}
				slices.Reverse(order)
			}
			_, err := fmt.Fprintf(s.out, "%s: ratio %s, of broker CPU %s; %s; %s\n", r.name, figure(a.results.against(b.results, r.measure())),
				figure(a.results.against(b.results, cpu)), a.summary(), b.summary())
			return err
		})
	})
}

// withContender runs f while one side of a row is ready for its turns.
func (s *session) withContender(row string, of side, m *peer.Maker, f func(*contender) error) error {
	t := &task{item: of.item, level: of.level, size: messageSize, partitions: of.partitions, cluster: of.cluster}
	return s.withBroker(t, m, func(b *broker, p driver) error {
		c := &contender{broker: b, base: t.result(m.Name)}
		c.base.Row = row
		if err := c.connect(p); err != nil {
			return fmt.Errorf("%s on %s: %w", row, m.Name, err)
		}
		err := f(c)
		if v, ok := p.(peer.Verifier); ok && err == nil {
			return v.Verify()
		}
		return err
	})
}

// connect opens the clients of the side's item, and sets turn and prepare.
func (c *contender) connect(p driver) (err error) {
	window := c.scaled(turnTime)
	c.prepare = func(last int) error { return c.warm(int64(last * messageSize)) }
	switch c.item {
	case Async:
		c.turn, err = load{producers: 10, batch: 100, n: math.MaxInt, warm: 10, limit: window}.connect(messageSize, lockstep(flushing(p)))
	case Waiting:
		c.turn, err = load{producers: 64, batch: 1, n: math.MaxInt, warm: 2, limit: window}.connect(messageSize, lockstep(sending(p)))
	case Pipelined:
		c.turn, err = load{producers: 1, batch: 100, n: math.MaxInt, warm: 10, limit: window}.connect(messageSize, pipelining(p.(peer.Pipeliner), nil))
	case Steady, Light:
		c.turn, err = steady(p.(peer.Cluster), steadyRates[c.item], window)
	case Requests:
		c.turn, err = load{producers: 64, batch: 1, n: math.MaxInt, warm: 2, limit: window}.connect(messageSize, lockstep(p.(peer.Batcher)))
	case Bulk:
		c.turn, err = load{producers: 4, batch: 1000, n: math.MaxInt, warm: 2, limit: window}.connect(messageSize, lockstep(p.(peer.Batcher)))
	case Connections:
		c.turn, err = load{producers: 1000, batch: 1, n: math.MaxInt, warm: 1, limit: window}.connect(messageSize, lockstep(p.(peer.Batcher)))
	case Latency:
		c.turn, err = follow(p.(peer.Follower), int(window.Seconds()*latencyRate), 0)
	case AsyncRead:
		filled := Result{Size: messageSize}
		fill, connect := load{producers: 10, batch: 100, n: int(readBacklog * c.scale), limit: patience}, lockstep(flushing(p))
		err = fill.run(&filled, connect)
		c.prepare = func(int) error { return nil }
		c.turn = func(r *Result) error { return reread(p.(peer.Reader), r, filled.Messages, window) }
	case Handle:
		backlog := 0
		c.prepare = func(handled int) error {
			filled := Result{Size: messageSize}
			err := publish(p.(peer.Batcher), &filled, load{producers: 4, batch: 100, n: int(queueBacklog*c.scale) - backlog + handled})
			backlog += filled.Messages - handled
			return err
		}
		c.turn = func(r *Result) error { return handle(p.(peer.Handler), r, backlog, turnTime) }
	default:
		err = errors.New("the item cannot be measured in turns")
	}
	return err
}

// takeTurn measures one turn. It returns false if that failed, after which the side's clients cannot be used again.
func (c *contender) takeTurn(turn int) (bool, error) {
	if err := c.prepare(c.last); err != nil {
		return false, err
	}
	c.base.Repeat = turn
	r, err := c.measure(c.base, c.turn)
	c.last, c.results = r.Messages, append(c.results, r)
	return err == nil && r.Error == "", err
}

// summary returns the medians of the side's turns.
func (c *contender) summary() string {
	g := c.results
	text := figure(g.middle(rate)) + " msg/s"
	if g[0].LatencyUS != nil {
		text = "p50 " + micros(g.middle(p50)) + ", p99 " + micros(g.middle(p99))
	}
	return fmt.Sprintf("%s %s, CPU per message %s µs in the broker and %s µs in the client", c.base.Peer, text, figure(g.middle(cpu)), figure(g.middle(clientCPU)))
}

// compareRows measures the selected rows that have a baseline, if both of their peers are among makers.
func (s *session) compareRows(rows, items string, makers []peer.Maker) error {
	find := func(name string) *peer.Maker {
		if i := slices.IndexFunc(makers, func(m peer.Maker) bool { return m.Name == name }); i >= 0 {
			return &makers[i]
		}
		return nil
	}
	if find("millrace") != nil {
		makers = append(slices.Clip(makers), peer.Authenticated, peer.HTTPAPI, peer.EmptyHandler, peer.SQSGateway, peer.HTTPQueue)
	}
	if find("redis") != nil {
		makers = append(slices.Clip(makers), peer.RawRedis)
	}
	for _, r := range selected(rows) {
		ours, theirs := find(r.ours.peer), find(r.theirs.peer)
		if s.against != "" && r.ours.peer == "millrace" {
			r.name += " against " + s.against // which keeps it out of the tables
			r.theirs, theirs = r.ours, new(peer.OtherBuild(s.against))
		}
		if r.baseline == "" || ours == nil || theirs == nil || !chosen(items, string(r.ours.item)) {
			continue
		}
		if err := s.compare(r, ours, theirs); err != nil {
			return err
		}
	}
	return nil
}

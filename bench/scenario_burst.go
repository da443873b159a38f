package bench

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/bench/gauge"
)

// liveTraffic is a producer and a consumer on a separate topic, which measure latency from scheduled send to receipt
// during a burst.
type liveTraffic struct {
	pulse *pulse
	run   Run
	ended chan error // capacity 1: what measuring returned

	// owned by the pulse's consumer until ended receives a value
	burst          int64 // when the burst is due, ns since the pulse began
	before, during gauge.Histogram
}

// Burst is Delay with all messages due at one instant, alongside live traffic: a producer and a consumer on another
// topic at a steady rate. It compares live messages before that instant with those from then until the burst was
// received; there should be no difference. With Alone, the burst counts as received when it is in the stream.
//
// Errors: as Delay; those of the live traffic.
func (b *Bench) Burst(ctx context.Context, d DelayShape) (run *Run, err error) {
	d.LiveRate = cmp.Or(d.LiveRate, DefaultLatencyRate)
	d.Spread = 0
	return b.delayed(ctx, ScenarioBurst, d, (*delayRun).besideTraffic)
}

// besideTraffic waits for the burst while live traffic runs.
func (r *delayRun) besideTraffic(ctx context.Context, wait func(context.Context) error) (err error) {
	shape := Shape{Messages: MaxMessages / 2, Size: r.shape.Size, Clients: 1, Batch: 1, Partitions: 1, Level: r.shape.Level, Rate: r.shape.LiveRate, Seed: r.shape.Seed}
	silent := *r.Bench // the burst's progress is shown
	silent.Progress = nil
	s, err := silent.set(ctx, ScenarioBurst+"-live", shape, true)
	if err != nil {
		return err
	}
	defer func() { err = s.strike(ctx, err) }()
	t, err := r.startTraffic(ctx, s)
	if err != nil {
		return err
	}
	err = wait(ctx)
	close(t.pulse.enough)
	ended := <-t.ended
	if err = errors.Join(err, ended); err != nil {
		return err
	}
	before, during := t.before.Latency(), t.during.Latency()
	r.run.Burst = &BurstReport{LiveRate: shape.Rate, Before: before, During: during, NBefore: t.before.Count(), NDuring: t.during.Count(),
		Seconds: time.Duration(r.late.last - r.late.first).Seconds(), Alone: r.shape.Alone}
	if before.P99 > 0 && t.during.Count() > 0 {
		r.run.Burst.Ratio = during.P99 / before.P99
	}
	r.run.Latencies["live_before"], r.run.Latencies["live_during"] = &t.before, &t.during
	r.run.Latencies["live_"+latencyLate] = t.run.Latencies[latencyLate]
	r.live = t.run.Verify
	return nil
}

// startTraffic starts the live traffic.
func (r *delayRun) startTraffic(ctx context.Context, s *stage) (*liveTraffic, error) {
	t := &liveTraffic{ended: make(chan error, 1)}
	var err error
	t.pulse, err = s.newPulse(r.payloads, func(due, took int64) {
		if t.burst == 0 {
			t.burst = r.late.first - t.pulse.began.UnixNano()
		}
		if due+took < t.burst {
			t.before.Record(took)
		} else {
			t.during.Record(took)
		}
	})
	if err != nil {
		return nil, err
	}
	t.pulse.enough = make(chan struct{})
	go func() { t.ended <- t.pulse.measure(ctx, &t.run) }()
	return t, nil
}

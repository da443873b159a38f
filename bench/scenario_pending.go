package bench

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/internal/concurrent"
)

// counterHeap is the broker's heap with the messages, garbage included, bytes.
const counterHeap = "broker_heap_after_bytes"

// Pending publishes messages that are due far in the future, and measures the growth of the broker's resident memory
// per message. It then restarts the broker, a child process, after a kill and after a clean stop. It times each
// start and checks that all messages are still waiting.
//
// Acked counts the scheduled messages. If a restarted broker has fewer or more, Verify counts the difference as lost
// or duplicated.
//
// Errors: as Produce; errors.ErrUnsupported without a child process, or if its memory cannot be read.
func (b *Bench) Pending(ctx context.Context, d DelayShape, child *BrokerProcess) (_ *Run, err error) {
	d.Clients, d.Conns, d.Batch = 1, 0, 1
	if err := d.Validate(); err != nil {
		return nil, err
	}
	if child == nil {
		return nil, fmt.Errorf("restarting a broker that is not a child of this process: %w", errors.ErrUnsupported)
	}
	payloads, err := NewPayloads(d.Seed, d.Size)
	if err != nil {
		return nil, err
	}
	s, err := b.set(ctx, ScenarioPending, d.Shape, true)
	if err != nil {
		return nil, err
	}
	run := &Run{Messages: d.Messages, Place: s.meter.place, Pending: &PendingReport{}, Counters: map[string]int64{},
		Delay: &DelayReport{DelaySeconds: d.Delay.Seconds(), SpreadSeconds: d.Spread.Seconds(), By: "nobody"}}
	err = s.measurePending(ctx, payloads, &d, child, run)
	return run, s.strike(ctx, err)
}

func (s *stage) measurePending(ctx context.Context, payloads *Payloads, d *DelayShape, child *BrokerProcess, run *Run) (err error) {
	report := run.Pending
	// Restart first, because memory reused from an earlier run would hide the growth.
	if _, _, report.Before, err = s.restart(ctx, child, true); err != nil {
		return err
	}
	before, err := s.meter.read(ctx)
	if err != nil {
		return err
	}
	due, err := newLateness(payloads, d, time.Now().Add(d.Delay))
	if err != nil {
		return err
	}
	done, err := s.schedule(ctx, payloads, d.Messages, due.due)
	run.scheduled(&done)
	run.Acked, run.Elapsed = done.acked, done.elapsed
	run.Latency.Merge(&done.latency)
	if err == nil {
		err = s.spend(ctx, &run.Phases[0], &before, run)
	}
	if err == nil {
		report.After, run.Counters[counterHeap], err = s.memory(ctx)
	}
	if err != nil {
		return err
	}
	if err := s.holds(ctx, run); err != nil {
		return err
	}
	// The kill comes first, so that the broker does not start from what a clean stop left.
	if _, report.AfterKill, report.KilledRSS, err = s.restart(ctx, child, false); err != nil {
		return err
	}
	if err := s.holds(ctx, run); err != nil {
		return err
	}
	if report.StopSeconds, report.AfterStop, report.StoppedRSS, err = s.restart(ctx, child, true); err != nil {
		return err
	}
	each := func(resident int64) float64 { return float64(resident-report.Before) / float64(max(d.Messages, 1)) }
	report.PerMessage, report.Restarted = each(report.After), each(report.StoppedRSS)
	return s.holds(ctx, run)
}

// memory lets the broker rest and reads its resident memory and its heap.
func (s *stage) memory(ctx context.Context) (resident, heap int64, err error) {
	if concurrent.Sleep(ctx, s.rest()) != nil {
		return 0, 0, context.Cause(ctx)
	}
	if s.meter.pid == 0 {
		return 0, 0, fmt.Errorf("memory of a broker that does not run on this machine: %w", errors.ErrUnsupported)
	}
	if resident, err = gauge.ReadResident(s.meter.pid); err != nil {
		return 0, 0, err
	}
	stats, err := s.admin.Stats(ctx)
	return resident, int64(stats.Get("heap_bytes")), err
}

// holds counts missing pending messages as lost, and extra ones as duplicated.
func (s *stage) holds(ctx context.Context, run *Run) error {
	held, err := s.admin.ScheduleStats(ctx, s.topic)
	if err != nil {
		return err
	}
	n := held.Waiting
	run.Delay.WaitingAtTheEnd = n
	run.Verify.Lost += run.Acked - min(run.Acked, n)
	run.Verify.Duplicated += n - min(run.Acked, n)
	return nil
}

// restart restarts the broker, connects again, and reads its memory when it has rested.
func (s *stage) restart(ctx context.Context, child *BrokerProcess, clean bool) (down, up float64, resident int64, err error) {
	if err := s.admin.Close(); err != nil {
		return 0, 0, 0, err
	}
	out, in, err := child.Restart(ctx, clean)
	if err != nil {
		return 0, 0, 0, fmt.Errorf("restart of the broker: %w", err)
	}
	s.Addr, s.PID = child.Addr(), child.PID()
	if s.admin, err = s.open(ctx, ScenarioPending, func(error) {}); err != nil {
		return 0, 0, 0, err
	}
	if s.meter, err = newMeter(ctx, s.admin, s.PID); err != nil {
		return 0, 0, 0, err
	}
	resident, _, err = s.memory(ctx)
	return out.Seconds(), in.Seconds(), resident, err
}

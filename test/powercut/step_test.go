package powercut

import (
	"context"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
)

// steps are what a world does, and how often of a hundred times.
var steps = []struct {
	name  string
	share int
	do    func(w *world)
}{
	{"publishTogether", 4, (*world).publishTogether},
	{"publish", 14, func(w *world) { w.publish(jobs, true) }},
	{"number", 8, (*world).numbered},
	{"write", 12, func(w *world) { w.publish(loose, w.rng.IntN(6) == 0) }},
	{"put", 12, (*world).put},
	{"delay", 8, (*world).delay},
	{"call off", 4, (*world).callOff},
	{"lease", 8, (*world).lease},
	{"settle", 10, (*world).settle},
	{"commit", 5, func(w *world) { w.commit(jobs) }},
	{"commit loose", 3, func(w *world) { w.commit(loose) }},
	{"time", 4, (*world).pass},
	{"maintenance", 4, func(w *world) { w.tend(); w.settleDown() }},
	{"compact", 2, (*world).compact},
	{"topics", 1, (*world).change},
	{"restart", 1, (*world).restart},
}

// next does one step, and returns when the broker rests.
func (w *world) next() {
	n := w.rng.IntN(100)
	for _, s := range steps {
		if n -= s.share; n < 0 {
			w.step = s.name
			s.do(w)
			break
		}
	}
	if w.b != nil {
		w.settleDown()
	}
}

// settings of the subscription: a message is delivered as often as it takes.
var workerSettings = protocol.SubscriptionSettings{
	{ID: protocol.SettingMaxAttempts, Value: 0}, {ID: protocol.SettingBackoffMin, Value: 100}, {ID: protocol.SettingBackoffMax, Value: 5000},
	{ID: protocol.SettingVisibility, Value: 30_000}, {ID: protocol.SettingMaxInFlight, Value: 1_000_000}, {ID: protocol.SettingConsumerInFlight, Value: 100_000},
}

// consume makes a consumer of the queue of jobs.
func consume(p *broker.Partition, number uint64) (*partition.Consumer, error) {
	spec := &protocol.SubscriptionSpec{Name: workers, From: protocol.Start, Settings: workerSettings}
	c, _, err := p.Consume(context.Background(), spec, partition.ConsumerOptions{Create: true, Consumer: number, Holder: "worker", Wake: func() {}})
	return c, err
}

// lease takes some jobs.
func (w *world) lease() {
	p := w.part(jobs)
	if p == nil {
		return
	}
	if w.w == nil {
		if _, err := p.Topic().Subscription(&protocol.SubscriptionName{Name: workers}); err != nil {
			w.j.note(fact{kind: factQueueStart, offset: p.PartLog().Start()})
		}
		c, err := consume(p, 1)
		if !w.fine(err) {
			return
		}
		w.w = c
		w.j.note(fact{kind: factQueue})
	}
	g, _, err := w.w.Lease(1+w.rng.IntN(6), nil)
	if w.fine(err) {
		w.leased = append(w.leased, g...)
	}
}

// settle ends leases, one message after the other: most are acked, some come back, a few are dead.
func (w *world) settle() {
	p := w.part(jobs)
	if p == nil || w.w == nil || len(w.leased) == 0 {
		return
	}
	i := w.rng.IntN(len(w.leased))
	g := w.leased[i]
	w.leased = slices.Delete(w.leased, i, i+1)
	for o := g.Base; o < g.End(); o++ {
		it := protocol.SettleItem{Verb: protocol.SettleAck, Lease: g.Lease, Base: o, Records: 1}
		done := factAcked
		switch w.rng.IntN(10) {
		case 0, 1, 2:
			it.Verb, it.Millis = protocol.SettleNack, protocol.BackoffMillis
		case 3:
			it.Verb, it.Reason, done = protocol.SettleDead, "drawn", factDead
		}
		if it.Verb != protocol.SettleNack {
			w.j.note(fact{kind: factSettling, offset: o})
		}
		var reply protocol.SettleReply
		index, err := w.w.Settle([]protocol.SettleItem{it}, &reply)
		if !w.fine(err) || len(reply.Refused) > 0 { // the lease may have ended, or the message expired
			continue
		}
		if w.fine(durable(p, index)) && it.Verb != protocol.SettleNack {
			w.j.note(fact{kind: done, offset: o})
		}
	}
}

// delay schedules a job.
func (w *world) delay() {
	p := w.part(jobs)
	if p == nil {
		return
	}
	v, due := w.value(jobs), w.clock.Load()+w.rng.Int64N(60*second)
	w.j.note(fact{kind: factSent, topic: jobs, value: v, due: due})
	pre := protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: uint64(due)}
	ticket, end, err := p.Schedule(run(w.t, pre, nil, []string{v}), true)
	if !w.fine(err) {
		if refusal(err) {
			w.j.note(fact{kind: factRefused, topic: jobs, value: v})
		}
		return
	}
	if w.fine(durable(p, end.Index)) {
		w.waiting[v] = ticket
		w.j.note(fact{kind: factDelayed, topic: jobs, value: v, due: due})
	}
}

// callOff calls a delayed job off that may have fired.
func (w *world) callOff() {
	p := w.part(jobs)
	if p == nil || len(w.waiting) == 0 {
		return
	}
	list := slices.Sorted(maps.Keys(w.waiting))
	v := list[w.rng.IntN(len(list))]
	ticket := w.waiting[v]
	delete(w.waiting, v)
	w.j.note(fact{kind: factCalling, value: v})
	if off, err := p.Delays().Cancel(context.Background(), ticket); w.fine(err) && off {
		w.j.note(fact{kind: factCalledOff, value: v})
	}
}

// settleDown lets the broker do what is due.
func (w *world) settleDown() { settleDown(w.b) }

// restart closes the broker and opens it again, or kills it: what it does when it closes is lost then.
func (w *world) restart() {
	left := w.disk
	if w.rng.IntN(2) == 0 {
		left = w.disk.CrashClean()
	}
	w.close()
	if left != w.disk {
		w.use(left)
	}
	w.open()
}

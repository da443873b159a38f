package server_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/testenv"
)

// logical is a clock that only orders what one goroutine says and hears.
type logical time.Duration

func (l *logical) now() time.Duration { *l++; return time.Duration(*l) }

type (
	leaseOp  = model.Operation[model.LeaseIn, model.LeaseOut]
	dedupeOp = model.Operation[model.DedupeIn, model.DedupeOut]
)

// leaseRace is one message and three consumers that want it, settle it late and lose it.
type leaseRace struct {
	*brokertest.Broker
	t      *testing.T
	r      *rand.Rand
	clock  logical
	crew   [3]*peer
	had    [3]protocol.SettleItem // what each holds or held and did not settle
	ops    []leaseOp
	spent  time.Duration // when leases were last made to end
	lease  uint64        // that nothing has made to end yet; 0 = none
	ending bool          // the message is acked
}

const raceVisibility = 10 * time.Second

// settles writes what a consumer has to say of its lease; the result reads the answer.
func (l *leaseRace) settles(who int, verb model.LeaseVerb) (hear func()) {
	p, item := l.crew[who], l.had[who]
	l.had[who] = protocol.SettleItem{}
	if item.Lease == 0 {
		return func() {}
	}
	item.Verb = protocol.SettleAck
	if verb == model.LeaseNack {
		item.Verb = protocol.SettleNack
	}
	op := leaseOp{In: model.LeaseIn{Verb: verb, Lease: item.Lease}, Call: model.Call{Start: l.clock.now(), Outcome: model.Done}}
	id := p.send(protocol.OpSettle, 0, 0, 0, "", &protocol.Settle{Subscription: 1, Items: []protocol.SettleItem{item}})
	return func() {
		var reply protocol.SettleReply
		require.NoError(l.t, reply.Decode(p.must(p.response(protocol.OpSettle, id))))
		op.End, op.Out.Lost = l.clock.now(), len(reply.Refused) > 0
		if op.Out.Lost {
			require.Equal(l.t, protocol.LeaseLost, reply.Refused[0].Status)
		}
		l.ending = l.ending || verb == model.LeaseAck && !op.Out.Lost
		l.ops = append(l.ops, op)
	}
}

// expires lets every lease of now end; nobody is told when.
func (l *leaseRace) expires() (over func()) {
	l.spent = l.clock.now()
	l.mayEnd()
	done := make(chan struct{})
	go func() { defer close(done); l.Advance(raceVisibility) }()
	return func() { <-done }
}

// mayEnd says that the lease of the last handout may end by itself from now on, once.
func (l *leaseRace) mayEnd() {
	if l.lease != 0 {
		l.ops = append(l.ops, leaseOp{In: model.LeaseIn{Verb: model.LeaseExpire, Lease: l.lease}, Call: model.Call{Start: l.spent}})
		l.lease = 0
	}
}

// passes hands the message from who holds it to next, or ends it, while the third comes late with what it had.
func (l *leaseRace) passes(holder, next int) {
	take := leaseOp{In: model.LeaseIn{Verb: model.LeaseTake}, Call: model.Call{Start: l.clock.now(), Outcome: model.Done}}
	l.crew[next].credit(1, 1)
	hear, over := []func(){}, func() {}
	free := false
	for _, what := range l.r.Perm(3) {
		switch {
		case what == 0 && l.r.IntN(3) > 0:
			hear = append(hear, l.settles(3-holder-next, model.LeaseVerb(int(model.LeaseAck)+l.r.IntN(2))))
		case what == 1 && l.r.IntN(3) > 0:
			verb := model.LeaseNack
			if l.r.IntN(5) == 0 {
				verb = model.LeaseAck
			}
			free = true
			hear = append(hear, l.settles(holder, verb))
		case what == 2 && l.r.IntN(2) > 0:
			free = true
			over = l.expires()
		}
	}
	for _, f := range hear {
		f()
	}
	over()
	if l.ending {
		l.crew[next].quiet()
		return
	}
	if !free {
		l.expires()()
	}
	d := l.crew[next].handout()
	g := d.grants[0]
	take.End, take.Out.Lease = l.clock.now(), g.Lease
	l.ops = append(l.ops, take)
	l.had[next] = protocol.SettleItem{Lease: g.Lease, Base: g.Base, Records: 1}
	l.lease = g.Lease
	if l.spent > take.Start { // handed out before that, or behind it
		l.mayEnd()
	}
}

// TestQueueLeasesAreLinearizable races consumers that take, ack, nack and come late with the end of
// leases, and searches for an order of one table of leases that explains all that they were told.
func TestQueueLeasesAreLinearizable(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		for seed := range uint64(40) {
			l := &leaseRace{Broker: b, t: t, r: rand.New(rand.NewPCG(seed, 5))}
			topic := fmt.Sprint("t", seed)
			for i := range l.crew {
				l.crew[i] = connect(t, b)
				h := l.crew[i].open(topic, 0).Handle
				l.crew[i].queueSubscribe(h, 1, "s", 0, protocol.Setting{ID: protocol.SettingVisibility, Value: uint64(raceVisibility.Milliseconds())},
					protocol.Setting{ID: protocol.SettingMaxAttempts, Value: 100}, protocol.Setting{ID: protocol.SettingBackoffMin, Value: 1}, protocol.Setting{ID: protocol.SettingBackoffMax, Value: 1})
				if i == 0 {
					l.crew[0].publish(h, protocol.LevelTopic, "one")
				}
			}
			holder := 2
			for range 9 {
				next := (holder + 1 + l.r.IntN(2)) % 3
				l.passes(holder, next)
				if l.ending {
					break
				}
				holder = next
			}
			require.True(t, model.LeasedMessage.Linearizable(l.ops), "seed %d: no table of leases answers so: %+v", seed, l.ops)
			for _, p := range l.crew {
				require.NoError(t, p.nc.Close())
			}
		}
	})
}

// TestProducerRetriesAreLinearizable races connections that send the same numbered runs, jump ahead, begin a
// new epoch and are cut before they hear an answer, and searches for an order of one log that explains all answers.
func TestProducerRetriesAreLinearizable(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		for seed := range uint64(40) {
			var clock logical
			var ops []dedupeOp
			r, topic := rand.New(rand.NewPCG(seed, 6)), fmt.Sprint("t", seed)
			var crew [3]*peer
			var handles [3]uint32
			join := func(i int) { crew[i] = connect(t, b); handles[i] = crew[i].open(topic, 0).Handle }
			for i := range crew {
				join(i)
			}
			epoch, next, n := uint16(0), uint32(0), uint32(1)
			for round := range uint64(12) {
				said := [3]dedupeOp{}
				newer := round > 0 && r.IntN(4) == 0
				for i, p := range crew {
					in := model.DedupeIn{Epoch: epoch, Sequence: next, Count: n}
					switch {
					case newer && i == 0:
						in.Epoch, in.Sequence = epoch+1, 0
					case r.IntN(6) == 0:
						in.Sequence += 10
					}
					said[i] = dedupeOp{In: in, Call: model.Call{Start: clock.now()}}
					p.write(run(protocol.LevelTopic, handles[i], round+1, numbered(in.Epoch, in.Sequence, texts(0, int(n), 1)...)))
				}
				for i, p := range crew {
					if i > 0 && r.IntN(6) == 0 { // its answer is lost
						require.NoError(t, p.nc.Close())
						join(i)
					} else {
						said[i].Out, said[i].Outcome = p.verdict(handles[i]), model.Done
						said[i].End = clock.now()
					}
				}
				ops = append(ops, said[:]...)
				if newer {
					epoch, next = epoch+1, 0
				}
				taken := func(op dedupeOp) bool {
					return op.Outcome == model.Done && !op.Out.Gap && !op.Out.Fenced && op.In.Epoch == epoch
				}
				if slices.ContainsFunc(said[:], taken) { // else it is not known, and the same is sent again
					next, n = next+n, uint32(1+r.IntN(3))
				}
			}
			require.True(t, model.IdempotentProducer.Linearizable(ops), "seed %d: no log answers so: %+v", seed, ops)
			for _, p := range crew {
				require.NoError(t, p.nc.Close())
			}
		}
	})
}

// verdict reads the answer to a run of one frame.
func (p *peer) verdict(handle uint32) (out model.DedupeOut) {
	p.t.Helper()
	h, refused := p.ack(handle)
	if refused != nil {
		require.Contains(p.t, []protocol.Code{protocol.Fenced, protocol.OutOfSequence}, refused.Code)
		return model.DedupeOut{Fenced: refused.Code == protocol.Fenced, Gap: refused.Code == protocol.OutOfSequence}
	}
	return model.DedupeOut{Offset: h.Offset(), Duplicate: h.AckFlags()&protocol.AckDuplicate != 0}
}

package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// Operators make administrative requests through different nodes, and give up on some of them early.
type Operators struct {
	*Env
	Admin *Process // moves to another node when its node fails

	name     string
	pinned   []*Process // one for each node; a request to a frozen node arrives after its caller has left
	proxy    *slowProxy
	proxied  *Process // nil = none
	watches  int
	timeouts []time.Duration
	expected []error // the refusals that healthy brokers may give

	mu     sync.Mutex
	healed time.Duration
}

// patientTimeout is long enough for healthy brokers, and for a retry at another node.
const patientTimeout = 6 * time.Second

// StartOperators connects the operators of a workload.
func (e *Env) StartOperators(ctx context.Context, name string, expected ...error) (o *Operators, err error) {
	o = &Operators{Env: e, name: name, expected: expected, healed: model.Never, timeouts: []time.Duration{patientTimeout}}
	if e.On(name+".impatient", 80) {
		o.timeouts = append(o.timeouts, 15*time.Millisecond, 100*time.Millisecond, 300*time.Millisecond, 700*time.Millisecond)
	}
	o.proxy = &slowProxy{env: e, name: name + "-proxy", rng: e.Rand(name + " proxy")}
	if e.On(name+".slow_proxy", 50) {
		if o.proxied, err = e.Connect(ctx, name+"-proxied"); err != nil {
			return nil, err
		}
		o.proxied.proxy.Store(o.proxy)
	}
	if o.Admin, err = e.Connect(ctx, name); err != nil || !e.On(name+".pinned", 75) {
		return o, err
	}
	for i, addr := range e.Addrs {
		p, err := e.ConnectTo(ctx, fmt.Sprint(name, "@", i), addr)
		if err != nil {
			return nil, err
		}
		o.pinned = append(o.pinned, p)
	}
	return o, nil
}

// Request sends something through a process. It returns a description of the answer for the history.
type Request func(ctx context.Context, p *Process) (answer string, err error)

// Try makes a request through a random node, with a random timeout.
func (o *Operators) Try(ctx context.Context, rng *rand.Rand, what string, request Request) (model.Call, error) {
	p, timeout := o.Admin, OneOf(rng, o.timeouts...)
	if len(o.pinned) > 0 && rng.IntN(3) > 0 {
		p = OneOf(rng, o.pinned...)
	}
	if o.proxied != nil && rng.IntN(2) == 0 {
		p, timeout = o.proxied, OneOf(rng, timeout, patientTimeout)
	}
	return o.Do(ctx, p, timeout, what, request)
}

// Do makes a request. Healthy brokers must give it a definite answer.
func (o *Operators) Do(ctx context.Context, p *Process, timeout time.Duration, what string, request Request) (model.Call, error) {
	Sleep(ctx, time.Microsecond) // the model orders requests by their times, which may otherwise be equal
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var answer string
	dials := o.dialsOf(p)
	call, err := o.Call(func() (err error) {
		answer, err = request(limited, p)
		return err
	})
	reconnected := o.dialsOf(p) > dials
	if reconnected {
		o.Reach("request repeated on another connection")
	}
	call.MayRepeat = reconnected || !o.Conditions().Healthy(call.End)
	// An attempt that may take effect must be reported as UNKNOWN_OUTCOME, so a plain timeout promises no effect.
	if _, fromProtocol := errors.AsType[*protocol.Error](err); err != nil && !fromProtocol {
		call.Outcome = model.Refused
	}
	if err == nil {
		o.Note(p.Name, "%s since %.4f: %s", what, call.Start.Seconds(), answer)
	} else {
		o.Note(p.Name, "%s since %.4f: %v, error %v", what, call.Start.Seconds(), call.Outcome, err)
	}
	if call.Outcome == model.Unknown {
		o.Reach(o.name + " request with an unknown outcome")
	}
	answered := err == nil || slices.ContainsFunc(o.expected, func(e error) bool { return errors.Is(err, e) })
	// A change of a queue that another operator deletes right afterwards can be neither described nor refused.
	overtaken := o.name == "admin" && errors.Is(err, protocol.UnknownOutcome) && strings.Contains(err.Error(), protocol.UnknownSubscription.Name())
	mayFail := timeout < patientTimeout || p == o.proxied || ctx.Err() != nil || o.Conditions().FirstFault <= call.End
	o.Require(answered || overtaken || mayFail, model.Rule(o.name+"/available"), "%s fails without a fault: %v", what, err)
	return call, err
}

// dialsOf returns how many connections a process has made.
func (o *Operators) dialsOf(p *Process) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.dials
}

// Settle waits, after the faults, until the requests that are still on their way have ended. Later answers are current.
func (o *Operators) Settle(ctx context.Context) {
	o.proxy.holding.Wait()
	Sleep(ctx, 3*time.Second)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.healed = o.Now()
}

// Look returns what the answer to a call must reflect. During faults, a node may answer from an older state.
func (o *Operators) Look(call model.Call) model.Look {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.Standalone || call.End < o.Conditions().FirstFault || call.Start >= o.healed {
		return model.Look{Since: call.Start, At: call.End}
	}
	return model.Look{At: call.End}
}

// inspector records some state as a node shows it. current says what an answer must reflect.
type inspector func(ctx context.Context, p *Process, current currency) error

// currency returns what the answer to a call must reflect.
type currency func(model.Call) model.Look

// Watch repeats look during the faults, at nodes that have just brought their metadata up to date. Its answers must
// reflect what was confirmed before that, so a change that is undone is noticed before the next one hides it.
func (o *Operators) Watch(look inspector) {
	const timeout = 400 * time.Millisecond
	if len(o.pinned) == 0 {
		return
	}
	o.watches++
	o.Repeat(fmt.Sprint(o.name, " watch ", o.watches), 500*time.Millisecond, func(ctx context.Context, rng *rand.Rand) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		p, since := OneOf(rng, o.pinned...), o.Now()
		if !o.Standalone {
			if status, err := adminwire.AskStatus(ctx, raw.Of(p.Client), ""); err != nil || status.Stale {
				return
			}
		}
		_ = look(ctx, p, func(c model.Call) model.Look { return model.Look{Since: since, At: c.End} }) // it is repeated
	})
}

// Members returns the client addresses of the present nodes.
func (o *Operators) Members(ctx context.Context) (addrs []string, err error) {
	if o.Standalone {
		return o.Addrs, nil
	}
	status, err := adminwire.AskStatus(ctx, raw.Of(o.Admin.Client), "")
	if err != nil {
		return nil, err
	}
	for _, n := range status.Nodes {
		addrs = append(addrs, n.Client)
	}
	return addrs, nil
}

// AtEachNode repeats each look at each node until it succeeds.
func (o *Operators) AtEachNode(ctx context.Context, looks ...inspector) error {
	var addrs []string
	err := Eventually(ctx, func() (err error) {
		addrs, err = o.Members(ctx)
		return err
	})
	if err != nil {
		return err
	}
	for _, addr := range addrs {
		p, err := o.ConnectTo(ctx, o.name+"@"+addr, addr)
		if err != nil {
			return err
		}
		for _, look := range looks {
			if err := Eventually(ctx, func() error { return look(ctx, p, o.Look) }); err != nil {
				return fmt.Errorf("at %s: %w", addr, err)
			}
		}
		p.Exit()
	}
	return nil
}

// unless returns nil if err is one of the given errors, and otherwise err.
func unless(err error, tolerated ...error) error {
	if slices.ContainsFunc(tolerated, func(e error) bool { return errors.Is(err, e) }) {
		return nil
	}
	return err
}

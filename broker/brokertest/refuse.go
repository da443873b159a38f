package brokertest

import (
	"strings"
	"sync"

	"github.com/millrace-mq/millrace/protocol"
)

// produce is the verb of runs, which are no requests and have no opcode.
const produce = "PRODUCE"

// refusals are the requests that are to be refused.
type refusals struct {
	mu   sync.Mutex
	left map[string]int // by verb
	err  map[string]error
}

// Fail makes the broker refuse the next requests of a kind, from any client, without executing them. The verb is an
// opcode name from docs/reference/protocol.md, such as TOPIC_CREATE, in any case, or PRODUCE for a run of messages. Clients
// get err if it is a protocol.Code or a *protocol.Error, and INTERNAL otherwise. The client retries retriable codes,
// so a test sees such a failure only if it outlasts the retries.
//
// A second Fail for a verb replaces the first, and times = 0 cancels it. ToFail returns the remaining count.
func (b *Broker) Fail(verb string, times int, err error) {
	b.t.Helper()
	name := strings.ToUpper(verb)
	if !knownVerb(name) {
		b.t.Fatalf("brokertest: unknown request %q: use an opcode name from docs/reference/protocol.md, or PRODUCE", verb)
	}
	if times < 0 || err == nil {
		b.t.Fatalf("brokertest: Fail(%q, %d, %v): the count must not be negative, and an error is required", verb, times, err)
	}
	r := &b.refusals
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.left == nil {
		r.left, r.err = make(map[string]int), make(map[string]error)
	}
	r.left[name], r.err[name] = times, err
}

// ToFail returns how many of the refusals requested by Fail are still pending.
func (b *Broker) ToFail(verb string) int {
	r := &b.refusals
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.left[strings.ToUpper(verb)]
}

// refuse is asked by the server before each request and each run.
func (r *refusals) refuse(verb string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.left[verb] == 0 {
		return nil
	}
	r.left[verb]--
	return r.err[verb]
}

func knownVerb(name string) bool {
	if name == produce {
		return true
	}
	for i := range protocol.Opcodes {
		if protocol.Opcodes[i].Name == name {
			return true
		}
	}
	return false
}

package binding

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/operation"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// Attempt identifies one attempt of a change. An attempt supersedes those of the same request that have a lower number,
// so that none of them can arrive late and undo a newer change. The zero value supersedes nothing, and is never
// superseded.
type Attempt struct {
	Request uint64 `json:"request"` // random
	Number  uint64 `json:"number"`  // 0 until the sender repeats an attempt that got no definite answer
}

// ErrSuperseded refuses an attempt whose sender has stopped waiting for it.
var ErrSuperseded = &protocol.Error{Code: protocol.BadRequest, Detail: "the request arrived after its sender had repeated it, and was not applied"}

// Numbered reports whether the attempts of a request get numbers, so that a repeat keeps the earlier attempts from
// taking effect late. That applies to requests that change stored state, with two exceptions. A backup must work
// without a quorum, and numbering would only slow down a change of jobs that clients never repeat.
func Numbered(op protocol.Opcode, flags uint16, args []byte) bool {
	row := operation.Of(op)
	changesStoredState := row.Handler.InService() && row.Route != operation.ThisNode && rpc.HasEffect(op, flags, args)
	ofJobs := row.Route == operation.OnePartition || row.Route == operation.EachPartition
	if ofJobs && !row.Repeatable(flags) {
		return false
	}
	return changesStoredState && op != protocol.OpClusterBackup
}

// ParseAttempt reads "REQUEST.NUMBER", where the request is hexadecimal and the number decimal.
func ParseAttempt(text string) (Attempt, error) {
	request, number, _ := strings.Cut(text, ".")
	id, badID := strconv.ParseUint(request, 16, 64)
	n, badNumber := strconv.ParseUint(number, 10, 64)
	if badID != nil || badNumber != nil || id == 0 {
		return Attempt{}, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%.40q is not an attempt, such as 5f3a9c0e71b2d648.0", text)}
	}
	return Attempt{id, n}, nil
}

func formatAttempt(a Attempt) string { return fmt.Sprintf("%x.%d", a.Request, a.Number) }

// sequence numbers the attempts of one request.
type sequence struct {
	request uint64
	number  atomic.Uint64
}

type sequenceKey struct{}

// sequenceOf returns the sequence that Continue has put in ctx, or else a new one.
func sequenceOf(ctx context.Context) *sequence {
	if s, ok := ctx.Value(sequenceKey{}).(*sequence); ok {
		return s
	}
	return &sequence{request: rand.Uint64() | 1}
}

// Continue returns a context for the requests that carry out one attempt of another protocol, such as HTTP, whose
// number is below 2^32. It first supersedes the earlier attempts, because a repeat may find nothing to change.
func Continue(ctx context.Context, c Client, a Attempt) (context.Context, error) {
	a.Number <<= 32 // the lower half counts the repeats of those requests
	s := &sequence{request: a.Request}
	s.number.Store(a.Number)
	ctx = context.WithValue(ctx, sequenceKey{}, s)
	if a.Number == 0 {
		return ctx, nil
	}
	return ctx, c.Ask(ctx, protocol.OpBind, "", &Request{Attempt: a}, new(Reply))
}

// MaxRepeated is how many repeated requests a broker or cluster remembers.
const MaxRepeated = 4096

// Repeats holds the latest attempt of each recently repeated request, oldest first.
type Repeats []Attempt

// Supersedes reports whether a later attempt than a is known.
func (r Repeats) Supersedes(a Attempt) bool {
	return slices.ContainsFunc(r, func(latest Attempt) bool { return latest.Request == a.Request && latest.Number > a.Number })
}

// Add records a as the latest attempt of its request, unless a later one is known. A first attempt supersedes nothing,
// and is not recorded. Beyond MaxRepeated requests, the oldest is forgotten.
func (r *Repeats) Add(a Attempt) {
	if a.Number == 0 || r.Supersedes(a) {
		return
	}
	others := slices.DeleteFunc(*r, func(earlier Attempt) bool { return earlier.Request == a.Request })
	if len(others) == MaxRepeated {
		others = others[1:]
	}
	*r = append(others, a)
}

// Gate orders the attempts that one broker executes. The zero value is ready, and it is safe for concurrent use.
type Gate struct {
	mu      sync.Mutex
	repeats Repeats
	running map[chan struct{}]Attempt // by a channel that is closed when the attempt ends
}

// Enter admits an attempt of a request for execution. It waits until the request's earlier attempts have ended, and
// from then on refuses any that arrive late, so that none can undo this one. The caller calls leave when the attempt
// can have no further effect.
//
// Errors: ErrSuperseded; that of ctx.
func (g *Gate) Enter(ctx context.Context, a Attempt) (leave func(), err error) {
	ended := make(chan struct{})
	earlier, err := g.begin(a, ended)
	if err != nil {
		return nil, err
	}
	leave = func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		delete(g.running, ended)
		close(ended)
	}
	for _, other := range earlier {
		select {
		case <-other:
		case <-ctx.Done():
			leave()
			return nil, ctx.Err()
		}
	}
	return leave, nil
}

// begin records a running attempt, and returns the channels of the earlier ones that still run.
func (g *Gate) begin(a Attempt, ended chan struct{}) (earlier []chan struct{}, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.repeats.Supersedes(a) {
		return nil, ErrSuperseded
	}
	g.repeats.Add(a)
	for otherEnded, other := range g.running {
		if other.Request == a.Request && other.Number < a.Number {
			earlier = append(earlier, otherEnded)
		}
	}
	if g.running == nil {
		g.running = map[chan struct{}]Attempt{}
	}
	g.running[ended] = a
	return earlier, nil
}

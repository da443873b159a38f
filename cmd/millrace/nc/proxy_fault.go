package nc

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
)

// ProxyFaults are the faults that a tap injects. The zero value injects none. Their byte positions depend only on the seed,
// the connection number and the direction, not on how reads are split. Delays depend on the seed and the writes.
type ProxyFaults struct {
	Seed     uint64
	Delay    [2]time.Duration // before each write, from … to
	Split    [2]int           // bytes of each write, from … to; 0 = as they were read
	Flip     float64          // probability per byte of a bit flip
	Drop     [2]int64         // bytes of a direction after which the connection is dropped, from … to; 0 = never
	Truncate [2]int64         // bytes after which a direction is half-closed and the rest discarded
	Only     string           // "client": what clients send; "broker": what the broker sends; empty = both
}

// Some reports whether any fault is enabled.
func (f *ProxyFaults) Some() bool {
	g := *f
	g.Seed, g.Only = 0, ""
	return g != ProxyFaults{}
}

// String writes the faults as the flags of nc tap take them, with the seed.
func (f *ProxyFaults) String() string {
	var words []string
	add := func(on bool, name, value string) {
		if on {
			words = append(words, "--"+name+" "+value)
		}
	}
	add(f.Delay[1] > 0, "delay", between(f.Delay[0].String(), f.Delay[1].String()))
	add(f.Split[1] > 0, "split", between(fmt.Sprint(f.Split[0]), fmt.Sprint(f.Split[1])))
	add(f.Flip > 0, "flip", strconv.FormatFloat(f.Flip, 'g', -1, 64))
	add(f.Drop[1] > 0, "drop", between(fmt.Sprint(f.Drop[0]), fmt.Sprint(f.Drop[1])))
	add(f.Truncate[1] > 0, "truncate", between(fmt.Sprint(f.Truncate[0]), fmt.Sprint(f.Truncate[1])))
	add(f.Only != "", "only", f.Only)
	add(true, "seed", fmt.Sprint(f.Seed))
	return strings.Join(words, " ")
}

func between(a, b string) string {
	if a == b {
		return a
	}
	return a + ".." + b
}

// parseFaultBytes reads a size or from..to, which are at least 1.
func parseFaultBytes(text string) (r [2]int64, err error) {
	from, to, both := strings.Cut(text, "..")
	if !both {
		to = from
	}
	for i, part := range []string{from, to} {
		if r[i], err = parse.Size(strings.TrimPrefix(strings.ReplaceAll(part, "_", ""), "+")); err != nil {
			return r, fmt.Errorf("%q is neither a number nor FROM..TO", text)
		}
	}
	if r[0] < 1 || r[1] < r[0] {
		return r, fmt.Errorf("%q: must be at least 1, and FROM must not exceed TO", text)
	}
	return r, nil
}

// parseFaultDelay reads a duration or from..to.
func parseFaultDelay(text string) (r [2]time.Duration, err error) {
	from, to, both := strings.Cut(text, "..")
	if !both {
		to = from
	}
	for i, part := range []string{from, to} {
		if r[i], err = protocol.ParseDuration(part); err != nil {
			return r, err
		}
	}
	if r[1] < r[0] {
		return r, errors.New("FROM is greater than TO")
	}
	return r, nil
}

// never is a position that no stream reaches.
const never = math.MaxInt64

// ending is the way in which a fault ends a direction.
type ending int

const (
	goesOn ending = iota
	dropped
	truncated
)

// direction is the fault state of one direction of a connection.
type direction struct {
	f        *ProxyFaults
	sizes    *rand.Rand
	delays   *rand.Rand
	flips    *rand.Rand
	at       int64 // bytes so far
	nextFlip int64
	drop     int64
	truncate int64
}

// newDirection chooses the fault positions of one direction. A direction that Only excludes gets none.
func newDirection(f *ProxyFaults, connection uint32, fromClient bool) *direction {
	stream := uint64(connection) << 1
	if fromClient {
		stream |= 1
	}
	// Each kind of fault has its own random source, so that a seed gives the same faults however the data is split into
	// reads.
	source := func(what uint64) *rand.Rand { return rand.New(rand.NewPCG(f.Seed, stream<<3|what)) }
	l := &direction{f: f, sizes: source(0), delays: source(1), flips: source(2), nextFlip: never, drop: never, truncate: never}
	if f.Only == "client" && !fromClient || f.Only == "broker" && fromClient {
		l.f = &ProxyFaults{}
	}
	places := source(3)
	if f := l.f; f.Drop[1] > 0 {
		l.drop = f.Drop[0] + places.Int64N(f.Drop[1]-f.Drop[0]+1)
	}
	if f := l.f; f.Truncate[1] > 0 {
		l.truncate = f.Truncate[0] + places.Int64N(f.Truncate[1]-f.Truncate[0]+1)
	}
	if l.f.Flip > 0 {
		l.nextFlip = l.gap()
	}
	return l
}

// gap draws how many bytes stay intact before the next bit flip. Drawing from the geometric distribution has the same
// effect as deciding for each byte with the probability Flip, and needs only one random number.
func (l *direction) gap() int64 {
	if l.f.Flip >= 1 {
		return 0
	}
	return int64(min(math.Log(1-l.flips.Float64())/math.Log(1-l.f.Flip), 1e18))
}

// inject applies the faults to b. It returns how many bytes to forward, how the direction then ends, and descriptions of
// the faults.
func (l *direction) inject(b []byte) (n int, end ending, notes []string) {
	n = len(b)
	if stop := min(l.drop, l.truncate); l.at+int64(n) >= stop {
		n, end = int(stop-l.at), dropped
		if l.truncate == stop {
			end = truncated
		}
		notes = append(notes, fmt.Sprintf("%s after %d bytes", [...]string{"", "connection dropped", "truncated"}[end], stop))
	}
	for l.nextFlip < l.at+int64(n) {
		bit := l.flips.IntN(8)
		b[l.nextFlip-l.at] ^= 1 << bit
		notes = append(notes, fmt.Sprintf("bit %d of byte %d flipped", bit, l.nextFlip))
		l.nextFlip += 1 + l.gap()
	}
	l.at += int64(n)
	return n, end, notes
}

// size draws how many bytes the next write has, of those that are left.
func (l *direction) size(left int) int {
	if l.f.Split[1] == 0 {
		return left
	}
	return min(left, l.f.Split[0]+l.sizes.IntN(l.f.Split[1]-l.f.Split[0]+1))
}

// delay draws how long the next write waits.
func (l *direction) delay() time.Duration {
	if l.f.Delay[1] == 0 {
		return 0
	}
	return l.f.Delay[0] + time.Duration(l.delays.Int64N(int64(l.f.Delay[1]-l.f.Delay[0])+1))
}

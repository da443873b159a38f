package history

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// lived returns a history that a right broker could have: many producers, a
// message of which takes effect at one moment between its question and its answer.
func lived(seed uint64, messages int) *Log {
	r := rand.New(rand.NewPCG(seed, 1))
	l := &Log{Whole: []string{"all"}}
	type effect struct {
		at    int64
		index int
	}
	var effects []effect
	for i := range messages {
		invoked := r.Int64N(int64(messages) * 10)
		effects = append(effects, effect{invoked + r.Int64N(50), i})
		l.Publishes = append(l.Publishes, Publish{Partition: uint32(r.IntN(2)), Value: fmt.Sprint("m", i), Invoked: invoked, Outcome: Outcome(r.IntN(8) % 3)})
	}
	slices.SortFunc(effects, func(a, b effect) int { return int(a.at - b.at) })
	ends := [2]uint64{}
	var reads []Read
	for _, e := range effects {
		p := &l.Publishes[e.index]
		if p.Outcome == Refused || p.Outcome == Unknown && r.IntN(2) == 0 {
			continue
		}
		offset := ends[p.Partition]
		ends[p.Partition]++
		if p.Outcome == Acked {
			p.Offset, p.Returned = offset, e.at+1+r.Int64N(50)
		}
		reads = append(reads, Read{"all", p.Partition, offset, p.Value, e.at + 200})
		if e.at%3 == 0 {
			l.Ends = append(l.Ends, EndQuery{p.Partition, ends[p.Partition], e.at - r.Int64N(3), e.at + 1 + r.Int64N(3)})
		}
	}
	for _, r := range reads {
		l.Reads = append(l.Reads, r)
		if r.Offset >= 5 {
			r.Reader = "late"
			l.Reads = append(l.Reads, r)
		}
	}
	return l
}

func TestWhatARightBrokerDoesIsRight(t *testing.T) {
	for seed := range uint64(300) {
		l := lived(seed, 60)
		require.Empty(t, l.Check(), "seed %d", seed)
	}
	assert.Empty(t, (&Log{}).Check())
}

// TestEveryWrongAnswerIsFound changes a right history in one way and names the
// rule that has to find it.
func TestEveryWrongAnswerIsFound(t *testing.T) {
	acked := func(l *Log, n int) *Publish {
		for i := range l.Publishes {
			if p := &l.Publishes[i]; p.Outcome == Acked && p.Partition == 0 {
				if n--; n < 0 {
					return p
				}
			}
		}
		panic("no message")
	}
	of := func(l *Log, reader string, value string) int {
		return slices.IndexFunc(l.Reads, func(r Read) bool { return r.Reader == reader && r.Value == value })
	}
	for rule, change := range map[string]func(l *Log){
		"values of a history are unique": func(l *Log) { l.Publishes = append(l.Publishes, *acked(l, 0)) },
		"answers follow questions":       func(l *Log) { p := acked(l, 0); p.Returned = p.Invoked - 1 },
		"an offset is given once":        func(l *Log) { acked(l, 1).Offset = acked(l, 0).Offset },
		"an offset has one value":        func(l *Log) { l.Reads[of(l, "late", acked(l, 12).Value)].Value = acked(l, 0).Value },
		"what is read was sent":          func(l *Log) { l.Reads[3].Value = "nobody's" },
		"what was refused is not there":  func(l *Log) { acked(l, 2).Outcome = Refused },
		"messages stay in their partition": func(l *Log) {
			p := acked(l, 2)
			p.Partition, p.Offset = 1, 1000
		},
		"nothing is read before it is sent": func(l *Log) { p := acked(l, 2); l.Reads[of(l, "all", p.Value)].At = p.Invoked - 1 },
		"a message is there once":           func(l *Log) { acked(l, 2).Offset = 1000 },
		"offsets follow time": func(l *Log) {
			p := acked(l, 0)
			p.Invoked, p.Returned = 1_000_000, 1_000_001
			l.Reads = nil
		},
		"readers go forward":         func(l *Log) { l.Reads = append(l.Reads, l.Reads[0]) },
		"readers leave nothing out":  func(l *Log) { i := of(l, "late", acked(l, 12).Value); l.Reads = slices.Delete(l.Reads, i, i+1) },
		"what was answered is there": func(l *Log) { i := of(l, "all", acked(l, 0).Value); l.Reads = slices.Delete(l.Reads, i, i+1) },
		"ends cover what was acknowledged": func(l *Log) {
			l.Ends = append(l.Ends, EndQuery{0, 0, 1_000_000, 1_000_001})
		},
		"ends do not go back": func(l *Log) {
			l.Ends = append(l.Ends, EndQuery{3, 1, 1, 2}, EndQuery{3, 0, 3, 4})
		},
		"ends lie before what comes": func(l *Log) { l.Ends = append(l.Ends, EndQuery{0, 1, 0, 0}) },
	} {
		l := lived(7, 120)
		change(l)
		var rules []string
		for _, v := range l.Check() {
			rules = append(rules, v.Rule)
		}
		assert.Contains(t, rules, rule)
	}
}

func TestWhatRetentionTookIsNotMissed(t *testing.T) {
	l := lived(7, 120)
	l.Reads = slices.DeleteFunc(l.Reads, func(r Read) bool { return r.Offset < 10 || r.Offset == 15 })
	require.NotEmpty(t, l.Check())
	l.Kept = func(_ uint32, offset uint64) bool { return offset >= 10 && offset != 15 }
	assert.Empty(t, l.Check())
}

func TestChecksEndWhateverIsWrong(t *testing.T) {
	l := lived(7, 300)
	l.Reads = []Read{{"all", 0, 0, l.Publishes[0].Value, 1 << 40}, {"all", 0, 1 << 62, l.Publishes[1].Value, 1 << 40}}
	assert.Len(t, l.Check(), maxViolations)
}

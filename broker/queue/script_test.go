package queue

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

var update = flag.Bool("update", false, "write the transcripts of the scripts in testdata")

// script runs the commands of a file. It shows leases by their sequence, and times from the script's beginning.
type script struct {
	q      *Queue
	c      Config
	log    []logged
	now    time.Duration
	until  map[uint64]time.Duration // offset → end of its time to live
	keys   map[uint64]uint64
	holder map[string]uint64
	out    strings.Builder
}

func (s *script) printf(format string, args ...any) { fmt.Fprintf(&s.out, format+"\n", args...) }

// TestScripts runs the scripts: commands, and below each the reviewed transcript of what the machine did.
func TestScripts(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			text, err := os.ReadFile(file)
			require.NoError(t, err)
			got := transcript(t, string(text))
			if *update {
				require.NoError(t, os.WriteFile(file, []byte(got), 0o644))
			}
			require.Equal(t, string(text), got)
		})
	}
}

// transcript returns the script with what its commands, those lines that are neither indented nor comments, do.
func transcript(t *testing.T, text string) string {
	s := &script{until: map[uint64]time.Duration{}, keys: map[uint64]uint64{}, holder: map[string]uint64{}}
	for line := range strings.Lines(text) {
		line = strings.TrimSuffix(line, "\n")
		if strings.HasPrefix(line, "  ") {
			continue
		}
		s.printf("%s", line)
		if words := strings.Fields(line); len(words) > 0 && words[0] != "#" {
			s.do(t, words)
			if s.q != nil {
				c := s.q.Counts()
				require.True(t, c.Balanced() && c.Filtered() == 0, line)
			}
		}
	}
	return s.out.String()
}

func (s *script) number(w string) uint64 {
	n, err := strconv.ParseUint(w, 10, 64)
	if err != nil {
		panic(err)
	}
	return n
}

func (s *script) duration(w string) time.Duration {
	d, err := time.ParseDuration(w)
	if err != nil {
		panic(err)
	}
	return d
}

// span reads "7" or "7..9".
func (s *script) span(w string) (base, end uint64) {
	low, high, wide := strings.Cut(w, "..")
	if !wide {
		high = low
	}
	return s.number(low), s.number(high) + 1
}

func (s *script) consumer(name string) uint64 {
	if s.holder[name] == 0 {
		s.holder[name] = uint64(len(s.holder)) + 1
	}
	return s.holder[name]
}

func (s *script) record(l logged) { s.log = append(s.log, l) }

func (s *script) do(t *testing.T, w []string) {
	now := int64(s.now)
	var rec protocol.SettleRecord
	switch w[0] {
	case "new":
		s.create(w[1:])
	case "publish":
		s.publish(w[1:])
	case "at":
		s.now = s.duration(w[1])
	case "lease":
		s.lease(w[1], int(s.number(w[2])))
	case "ack", "nack", "release", "extend", "reject":
		s.settle(w, &rec)
	case "tick":
		for s.q.Tick(now, 100, nil, &rec) {
		}
	case "expire":
		base, end := s.span(w[1])
		require.Equal(t, end, s.q.Expire(base, end, now, &rec))
	case "bury":
		base, end := s.span(w[1])
		require.Equal(t, end, s.q.Bury(base, end, "poison", &rec))
	case "trim":
		start := s.number(w[1])
		s.q.Trim(start)
		s.record(func(q *Queue) { q.Trim(start) })
	case "dying":
		for _, d := range s.q.Dying(10, nil) {
			s.printf("  %d attempts=%d holder=%s first=%s last=%s mark=%d: %s", d.Offset, d.Attempts, d.Holder,
				time.Duration(d.FirstDelivery), time.Duration(d.LastDelivery), d.Mark, d.Reason)
		}
	case "died":
		s.q.Died(s.number(w[1]), &rec)
	case "mark":
		s.q.Mark = s.number(w[1])
	case "disconnect":
		grace := int64(s.duration(w[2]))
		s.printf("  holds %d", s.q.Disconnect(s.consumer(w[1]), now, grace, grace))
	case "resume":
		s.printf("  holds %d", s.q.Resume(s.consumer(w[1]), now, &rec))
	case "restore", "replay":
		s.restart(t, w[0] == "replay")
	case "counts":
		c := s.q.Counts()
		s.printf("  accepted=%d ready=%d leased=%d retrying=%d acked=%d dead=%d expired=%d floor=%d", c.Accepted, c.Ready, c.Leased, c.Retrying,
			c.Acked, c.Dead, c.Expired, s.q.Floor())
	case "next":
		if s.q.Next() == math.MaxInt64 {
			s.printf("  never")
		} else {
			s.printf("  %s", time.Duration(s.q.Next()))
		}
	case "peek":
		s.peek()
	default:
		t.Fatalf("unknown command %q", w[0])
	}
	s.show(&rec)
}

func (s *script) create(w []string) {
	s.c = plain()
	start := uint64(0)
	for _, option := range w {
		name, value, _ := strings.Cut(option, "=")
		switch name {
		case "start":
			start = s.number(value)
		case "visibility":
			s.c.Visibility = int64(s.duration(value))
		case "attempts":
			s.c.MaxAttempts = uint16(s.number(value))
		case "backoff":
			s.c.BackoffMin = int64(s.duration(value))
		case "inflight":
			s.c.MaxInFlight = int(s.number(value))
		case "consumer":
			s.c.ConsumerInFlight = int(s.number(value))
		case "ordered":
			s.c.Ordered = true
		case "strict":
			s.c.Strict = true
		case "undead":
			s.c.DeadLetters = false
		case "deadexpired":
			s.c.DeadExpired = true
		default:
			panic("unknown option " + name)
		}
	}
	s.q, s.log = New(1, start, s.c), nil
}

// publish n [lane=…] [until=…] [key=…]
func (s *script) publish(w []string) {
	base := s.q.End()
	end := base + s.number(w[0])
	for _, option := range w[1:] {
		name, value, _ := strings.Cut(option, "=")
		for o := base; o < end; o++ {
			switch name {
			case "until":
				s.until[o] = s.duration(value)
			case "key":
				s.keys[o] = s.number(value)
			}
		}
		if name == "lane" {
			lane, err := protocol.ParseLane(value)
			if err != nil {
				panic(err)
			}
			s.q.Lane(base, end, lane)
			s.record(func(q *Queue) { q.Lane(base, end, lane) })
		}
	}
	s.q.Extend(end)
	s.record(func(q *Queue) { q.Extend(end) })
}

func (s *script) lease(name string, credit int) {
	var rec protocol.LeaseRecord
	var settled protocol.SettleRecord
	s.q.Lease(LeaseRequest{Consumer: s.consumer(name), Holder: name, Credit: credit, Term: 1,
		Expiry: func(o uint64) (uint64, int64) { return o + 1, int64(s.until[o]) },
		Key:    func(o uint64) (uint64, bool) { return s.keys[o], s.keys[o] != 0 },
	}, Filter{}, int64(s.now), &rec, &settled)
	s.show(&settled)
	at := int64(s.now)
	s.record(func(q *Queue) { q.ApplyLease(&rec, at) })
	for _, g := range rec.Grants {
		s.printf("  L%d %s attempt %d until %s", g.Lease&math.MaxUint32, stretch(g.Base, g.End()), g.Attempt, time.Duration(rec.Deadline))
	}
	if len(rec.Grants) == 0 {
		s.printf("  nothing")
	}
}

func stretch(base, end uint64) string {
	if base+1 == end {
		return strconv.FormatUint(base, 10)
	}
	return fmt.Sprintf("%d..%d", base, end-1)
}

// settle: verb consumer lease stretch [millis] [reason]
func (s *script) settle(w []string, rec *protocol.SettleRecord) {
	verbs := map[string]protocol.SettleVerb{"ack": 1, "nack": 2, "release": 3, "extend": 4, "reject": 5}
	id := 1<<48 | uint64(1)<<32 | s.number(strings.TrimPrefix(w[2], "L"))
	it := protocol.SettleItem{Verb: verbs[w[0]], Lease: id}
	if it.Verb == protocol.SettleNack {
		it.Millis = protocol.BackoffMillis
	}
	if len(w) > 3 && w[3] != "-" {
		base, end := s.span(w[3])
		it.Base, it.Records = base, uint32(end-base)
	}
	if len(w) > 4 && w[4] != "-" {
		it.Millis = uint32(s.duration(w[4]).Milliseconds())
	}
	if len(w) > 5 {
		it.Reason = strings.Join(w[5:], " ")
	}
	if err := s.q.Settle(s.consumer(w[1]), &it, int64(s.now), rec); err != nil {
		if _, ok := errors.AsType[*protocol.Error](err); !ok {
			panic(err)
		}
		s.printf("  %v", err)
	}
}

// show prints a record and keeps it for a replay.
func (s *script) show(rec *protocol.SettleRecord) {
	for i := range rec.Items {
		it := &rec.Items[i]
		line := fmt.Sprintf("  %s %s attempts=%d", it.Verb, stretch(it.Base, it.End()), it.Attempts)
		if it.Lease != 0 {
			line += fmt.Sprintf(" L%d", it.Lease&math.MaxUint32)
		}
		switch it.Verb {
		case protocol.SettledRetry, protocol.SettledLost, protocol.SettledExtended:
			if it.At == 0 {
				line += " at once"
			} else {
				line += " at " + time.Duration(it.At).String()
			}
		case protocol.SettledDying:
			line += fmt.Sprint(" mark=", it.At)
		}
		if it.Reason != "" {
			line += ": " + it.Reason
		}
		s.printf("%s", line)
	}
	at := int64(s.now)
	s.record(func(q *Queue) {
		q.ApplySettle(rec, at)
		q.endDueDelays(at, math.MaxInt)
	})
}

func (s *script) restart(t *testing.T, replay bool) {
	before := s.q.AppendSnapshot(nil)
	q, err := Restore(before, s.c)
	require.NoError(t, err)
	if replay {
		q = New(1, s.q.Start(), s.c)
		for _, l := range s.log {
			l(q)
		}
	}
	require.True(t, bytes.Equal(before, q.AppendSnapshot(nil)), "it is the same machine as before")
	q.Mark = s.q.Mark
	s.q = q
	q.Holding(func(offset uint64) {
		if s.keys[offset] != 0 {
			q.Lock(offset, s.keys[offset])
		}
	})
}

func (s *script) peek() {
	items, _ := s.q.Peek(protocol.StateAny, 0, 100, nil)
	for _, it := range items {
		line := fmt.Sprintf("  %d %s attempts=%d", it.Offset, it.State, it.Attempts)
		if it.Lease != 0 {
			line += fmt.Sprintf(" L%d by %s", it.Lease&math.MaxUint32, it.Holder)
		}
		if it.At != 0 {
			line += " until " + time.Duration(it.At).String()
		}
		s.printf("%s", line)
	}
}

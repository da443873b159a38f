package metrics

import (
	"bytes"
	"errors"
	"math"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/promtest"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestTableFollowsTheRulesOfPrometheus(t *testing.T) {
	names := map[string]bool{}
	for _, f := range Families() {
		require.False(t, names[f.Name], "%s stands twice", f.Name)
		names[f.Name] = true
		require.Regexp(t, `^(millrace|go|process)_[a-z0-9_]+$`, f.Name)
		require.Equal(t, f.Kind == KindCounter, strings.HasSuffix(f.Name, "_total"), f.Name)
		require.Regexp(t, `^[A-Z1][^\n]*\.$`, f.Help, f.Name)
		require.Equal(t, f.Kind == KindHistogram, f.Scale.Count > 0, f.Name)
		require.Equal(t, f.Stat != "", f.Per > 0, f.Name)
		require.NotContains(t, f.Labels, "le", f.Name)
		for _, l := range f.Labels {
			require.Regexp(t, regexp.MustCompile(`^[a-z]+$`), l, f.Name)
		}
		if f.Detail {
			require.Subset(t, []string{"topic", "group", "subscription"}, f.Labels[:1], f.Name)
		}
	}
	require.Greater(t, len(names), 90)
}

// written writes the whole table with numbers of all sorts.
func written(t *testing.T) string {
	t.Helper()
	var out bytes.Buffer
	w := NewWriter(&out, nil)
	for i, f := range Families() {
		w.Begin(f)
		labels := make([]string, len(f.Labels))
		for j := range labels {
			labels[j] = strings.Repeat("x", i%3+1)
		}
		if f.Kind != KindHistogram {
			w.Float(float64(i)/7, labels...)
			continue
		}
		h, s := NewHistogram(f), Snapshot{}
		for n := range 1000 {
			h.Observe(int64(n*n) * int64(i))
		}
		h.Snapshot(&s)
		w.Histogram(&s, labels...)
	}
	_, err := w.Close()
	require.NoError(t, err)
	return out.String()
}

func TestTextOfTheWholeTableIsStrict(t *testing.T) {
	text, err := promtest.Parse(written(t))
	require.NoError(t, err)
	require.Len(t, text, len(Families()))
	for _, f := range Families() {
		require.Equal(t, f.Kind.String(), text[f.Name].Kind)
	}
}

func TestPromtoolAcceptsTheTable(t *testing.T) {
	promtool := system.Tool(t, "promtool")
	cmd := exec.Command(promtool, "check", "metrics")
	cmd.Stdin = strings.NewReader(written(t))
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, string(out))
	require.Empty(t, string(out))
}

func TestNamesOfTopicsCannotBreakTheText(t *testing.T) {
	var out bytes.Buffer
	w := NewWriter(&out, nil)
	w.Begin(TopicLogBytes)
	nasty := []string{"a\"} 1\nmillrace_fake 2\n#", `back\slash`, "\\\"", "line\nline", "tab\tü\x00", "é\xff!"}
	for i, name := range nasty {
		w.Uint(uint64(i), name)
	}
	_, err := w.Close()
	require.NoError(t, err)
	text, err := promtest.Parse(out.String())
	require.NoError(t, err)
	require.Len(t, text, 1)
	nasty[len(nasty)-1] = "é�!"
	for i, name := range nasty {
		require.Equal(t, float64(i), text.Value("millrace_topic_log_bytes", "topic", name))
	}
}

func TestEmptyValueIsNoLabel(t *testing.T) {
	var out bytes.Buffer
	w := NewWriter(&out, nil)
	w.Begin(QueueRecords)
	w.Uint(1, "", "", "ready")
	w.Uint(2, "", "s", "")
	w.Uint(3, "", "", "")
	_, err := w.Close()
	require.NoError(t, err)
	require.Equal(t, "millrace_queue_records{state=\"ready\"} 1\nmillrace_queue_records{subscription=\"s\"} 2\nmillrace_queue_records 3\n",
		strings.Join(strings.SplitAfter(out.String(), "\n")[2:], ""))
	require.Equal(t, 3, w.Series())
}

func TestNumbersAreWhatTheFormatNames(t *testing.T) {
	for v, want := range map[float64]string{0: "0", 1: "1", -2.5: "-2.5", 1e21: "1e+21", math.Inf(1): "+Inf", math.Inf(-1): "-Inf", 0.000001: "1e-06"} {
		require.Equal(t, want, string(appendFloat(nil, v)))
	}
	require.Equal(t, "NaN", string(appendFloat(nil, math.NaN())))
}

// brokenPipe takes so many bytes.
type brokenPipe struct{ left int }

var errBroken = errors.New("broken")

func (b *brokenPipe) Write(p []byte) (int, error) {
	if b.left -= len(p); b.left < 0 {
		return 0, errBroken
	}
	return len(p), nil
}

func TestWriterTellsTheFirstErrorAndStops(t *testing.T) {
	pipe := &brokenPipe{left: flushAt * 3 / 2}
	w := NewWriter(pipe, nil)
	w.Begin(TopicLogBytes)
	for range 10_000 {
		w.Uint(1, "some-topic")
	}
	_, err := w.Close()
	require.ErrorIs(t, err, errBroken)
	require.Greater(t, pipe.left, -3*flushAt, "nothing is written after the error")
}

func TestDefectsOfCallersArePanics(t *testing.T) {
	w := NewWriter(&bytes.Buffer{}, nil)
	w.Begin(Ready)
	require.Panics(t, func() { w.Uint(1, "label") })
	require.Panics(t, func() { w.Begin(Ready) })
	require.Panics(t, func() { NewHistogram(Ready) })
}

func TestBucketIsTheFirstThatHoldsTheValue(t *testing.T) {
	for _, s := range []Scale{durations, latenesses, amounts, works} {
		for i := range s.Count {
			bound := s.Bound(i)
			require.Equal(t, i, s.bucket(bound), "at bound %d", bound)
			require.Equal(t, i+1, s.bucket(bound+1), "above bound %d", bound)
		}
		require.Equal(t, s.Count, s.bucket(math.MaxUint64))
		require.Zero(t, s.bucket(0))
	}
}

func TestHistogramCountsEachObservationOnce(t *testing.T) {
	h, s := NewHistogram(FsyncSeconds), Snapshot{}
	for _, v := range []int64{-5, 0, 1000, 1001, 4000, math.MaxInt64} {
		h.Observe(v)
	}
	h.Snapshot(&s)
	require.Equal(t, []uint64{3, 2}, s.Buckets[:2])
	require.Equal(t, uint64(1), s.Buckets[durations.Count])
	require.Equal(t, uint64(6), s.Count)
	require.InEpsilon(t, float64(math.MaxInt64)/1e9, s.Sum, 1e-6)
	var none *Histogram
	none.Observe(1)
	none.Snapshot(&s)
	require.Zero(t, s)
}

func TestRequestsAreCountedByOpcodeAndCode(t *testing.T) {
	m := NewMeters()
	m.Request(protocol.OpHello, protocol.OK, 1500)
	m.Request(protocol.OpHello, protocol.Unsupported, 10)
	m.Request(protocol.OpHello, protocol.Code(0x7777), -1)
	m.Request(protocol.Opcode(0x7777), protocol.OK, 1)
	m.Answered(ProduceRuns, 5)
	m.Request(ProduceRuns, protocol.BadChecksum, -1)
	var lines []string
	m.EachRequest(func(op, code string, n uint64) { lines = append(lines, op+" "+code+" "+string(rune('0'+n))) })
	require.Equal(t, []string{"HELLO OK 1", "HELLO UNSUPPORTED 1", "HELLO unknown 1", "PRODUCE OK 5", "PRODUCE BAD_CHECKSUM 1", "unknown OK 1"}, lines)
	counts := map[string]uint64{}
	m.EachDuration(func(op string, s *Snapshot) { counts[op] = s.Count })
	require.Equal(t, map[string]uint64{"HELLO": 2, "unknown": 1}, counts)
	m.Refuse(protocol.BadChecksum)
	m.Refuse(protocol.NoSpace)
	require.Equal(t, uint64(1), m.Refused(WrongChecksum))
	require.Zero(t, m.Refused(WrongFrame))
}

func TestNilMetersObserveNothing(t *testing.T) {
	var m *Meters
	m.Request(protocol.OpHello, protocol.OK, 1)
	m.Answered(protocol.OpHello, 1)
	m.Close(ClosedEOF)
	m.Refuse(protocol.BadFrame)
	m.Flushed(1, 1, 1)
	m.Compacted(1, 1, 1)
	m.Retain(true, 1, 1)
	m.Trim(1, 1)
	require.Zero(t, m.Closed(ClosedEOF)+m.Refused(WrongFrame))
	m.EachRequest(func(string, string, uint64) { t.Fail() })
	m.EachDuration(func(string, *Snapshot) { t.Fail() })
}

func TestSampleAndObservationAllocateNothing(t *testing.T) {
	m := NewMeters()
	var s Snapshot
	m.Append.Snapshot(&s)
	w := NewWriter(&bytes.Buffer{}, nil)
	w.to = discard{}
	w.Begin(TopicLogBytes)
	n := testing.AllocsPerRun(1000, func() {
		w.Uint(12345, "some-topic")
		w.Float(1.5, "some-topic")
		m.Append.Observe(4711)
		m.Request(protocol.OpOpen, protocol.OK, 99)
		m.Answered(ProduceRuns, 3)
	})
	require.Zero(t, n)
	w.Begin(AppendSeconds)
	require.Zero(t, testing.AllocsPerRun(1000, func() { w.Histogram(&s) }))
}

type discard struct{}

func (discard) Write(p []byte) (int, error) { return len(p), nil }

func TestDocumentNamesEveryFamily(t *testing.T) {
	document := Document()
	for _, f := range Families() {
		require.Equal(t, 1, strings.Count(document, "| `"+f.Name+"` | "+f.Kind.String()+" |"), f.Name)
	}
	require.Contains(t, document, "Bucket bounds start at 1e-06 and grow by a factor of 4, up to 16.78.")
}

func BenchmarkObserve(b *testing.B) {
	m := NewMeters()
	b.ReportAllocs()
	for i := range b.N {
		m.Append.Observe(int64(i))
	}
}

func BenchmarkObserveSideBySide(b *testing.B) {
	m := NewMeters()
	b.RunParallel(func(pb *testing.PB) {
		for n := int64(0); pb.Next(); n++ {
			m.Append.Observe(n)
		}
	})
}

func BenchmarkSample(b *testing.B) {
	w := NewWriter(discard{}, nil)
	w.Begin(TopicLogBytes)
	b.ReportAllocs()
	for i := range b.N {
		w.Uint(uint64(i), "some-topic")
	}
}

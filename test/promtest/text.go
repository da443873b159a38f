// Package promtest is a strict parser of the Prometheus text format 0.0.4, for tests. It also refuses what the format
// allows but a well-behaved exporter avoids.
package promtest

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Family is a name and what stands under it.
type Family struct {
	Name, Help, Kind string
	Samples          []Sample
}

// Sample is a line with a number.
type Sample struct {
	Name   string // of the line: with _bucket, _sum or _count in a histogram
	Labels map[string]string
	Value  float64
}

// Text is what was read, by name.
type Text map[string]*Family

// Value returns the number of the series of a family that has exactly these labels, given as pairs; NaN when
// there is none.
func (t Text) Value(name string, labels ...string) float64 {
	f := t[name]
	if f == nil && strings.LastIndexByte(name, '_') > 0 { // a line of a histogram
		f = t[name[:strings.LastIndexByte(name, '_')]]
	}
	if f == nil {
		return math.NaN()
	}
	for _, s := range f.Samples {
		if s.Name != name || len(s.Labels) != len(labels)/2 {
			continue
		}
		same := true
		for i := 0; i < len(labels); i += 2 {
			same = same && s.Labels[labels[i]] == labels[i+1]
		}
		if same {
			return s.Value
		}
	}
	return math.NaN()
}

var (
	nameForm  = regexp.MustCompile(`^[a-zA-Z_:][a-zA-Z0-9_:]*$`)
	labelForm = regexp.MustCompile(`^[a-zA-Z_][a-zA-Z0-9_]*$`)
)

// Parse reads a whole answer.
//
// Errors: all of them, each with its line: a family that comes twice or lacks HELP or TYPE, a sample of
// another family, bad names, escapes and numbers, series that come twice, counters that do not end in _total,
// histograms whose buckets do not ascend, are not cumulative, or do not end in +Inf with the count.
func Parse(text string) (Text, error) {
	r := reader{families: Text{}, series: map[string]bool{}}
	if text != "" && !strings.HasSuffix(text, "\n") {
		r.fail("the last line does not end")
	}
	for line := range strings.Lines(text) {
		r.line++
		r.read(strings.TrimSuffix(line, "\n"))
	}
	r.endFamily()
	return r.families, errors.Join(r.errs...)
}

type reader struct {
	families Text
	series   map[string]bool
	now      *Family
	line     int
	errs     []error
}

func (r *reader) fail(format string, args ...any) {
	r.errs = append(r.errs, fmt.Errorf("line %d: %s", r.line, fmt.Sprintf(format, args...)))
}

func (r *reader) read(line string) {
	switch {
	case line == "" || line != strings.TrimSpace(line):
		r.fail("empty, or spaces around it: %q", line)
	case strings.HasPrefix(line, "# HELP "):
		r.endFamily()
		name, help, ok := strings.Cut(line[len("# HELP "):], " ")
		if !ok || help == "" {
			r.fail("%s has no help", name)
		}
		if r.families[name] != nil {
			r.fail("%s comes twice", name)
		}
		if !nameForm.MatchString(name) {
			r.fail("bad name %q", name)
		}
		if _, err := unescape(help, false); err != nil {
			r.fail("help of %s: %v", name, err)
		}
		r.now = &Family{Name: name, Help: help}
		r.families[name] = r.now
	case strings.HasPrefix(line, "# TYPE "):
		name, kind, _ := strings.Cut(line[len("# TYPE "):], " ")
		if r.now == nil || r.now.Name != name || r.now.Kind != "" {
			r.fail("TYPE of %s does not follow its HELP", name)
			return
		}
		if !slices.Contains([]string{"counter", "gauge", "histogram"}, kind) {
			r.fail("%s is a %q", name, kind)
		}
		r.now.Kind = kind
	case line[0] == '#':
		r.fail("a comment: %q", line)
	default:
		r.sample(line)
	}
}

func (r *reader) sample(line string) {
	s, err := parseSample(line)
	if err != nil {
		r.fail("%v in %q", err, line)
		return
	}
	f := r.now
	switch {
	case f == nil || f.Kind == "":
		r.fail("%s has no HELP and TYPE", s.Name)
		return
	case f.Kind == "histogram":
		if suffix, ok := strings.CutPrefix(s.Name, f.Name); !ok || !slices.Contains([]string{"_bucket", "_sum", "_count"}, suffix) {
			r.fail("%s is no line of the histogram %s", s.Name, f.Name)
		}
	case s.Name != f.Name:
		r.fail("%s among the samples of %s", s.Name, f.Name)
	}
	if id := s.id(""); r.series[id] {
		r.fail("%s comes twice", id)
	} else {
		r.series[id] = true
	}
	f.Samples = append(f.Samples, s)
}

// id is the name with the labels but one, in order.
func (s *Sample) id(without string) string {
	pairs := make([]string, 0, len(s.Labels))
	for k, v := range s.Labels {
		if k != without {
			pairs = append(pairs, k+"="+strconv.Quote(v))
		}
	}
	slices.Sort(pairs)
	return s.Name + "{" + strings.Join(pairs, ",") + "}"
}

func parseSample(line string) (s Sample, err error) {
	end := strings.IndexAny(line, "{ ")
	if end < 0 {
		return s, errors.New("no number")
	}
	s.Name, s.Labels = line[:end], map[string]string{}
	if !nameForm.MatchString(s.Name) {
		return s, fmt.Errorf("bad name %q", s.Name)
	}
	rest := line[end:]
	if rest[0] == '{' {
		if rest, err = s.readLabels(rest[1:]); err != nil {
			return s, err
		}
	}
	number, ok := strings.CutPrefix(rest, " ")
	if !ok {
		return s, errors.New("no space before the number")
	}
	s.Value, err = strconv.ParseFloat(number, 64)
	return s, err
}

// readLabels reads what stands between braces, and returns what is behind them.
func (s *Sample) readLabels(rest string) (string, error) {
	for {
		name, more, ok := strings.Cut(rest, `="`)
		if !ok || !labelForm.MatchString(name) {
			return "", fmt.Errorf("bad label %q", name)
		}
		end := 0
		for end < len(more) && more[end] != '"' {
			if more[end] == '\\' {
				end++
			}
			end++
		}
		if end >= len(more) {
			return "", fmt.Errorf("label %s does not end", name)
		}
		value, err := unescape(more[:end], true)
		if err != nil {
			return "", err
		}
		if _, twice := s.Labels[name]; twice {
			return "", fmt.Errorf("label %s comes twice", name)
		}
		if value == "" {
			return "", fmt.Errorf("label %s is empty", name)
		}
		s.Labels[name] = value
		rest = more[end+1:]
		switch {
		case strings.HasPrefix(rest, "}"):
			return rest[1:], nil
		case strings.HasPrefix(rest, ","):
			rest = rest[1:]
		default:
			return "", fmt.Errorf("label %s is followed by %q", name, rest)
		}
	}
}

// unescape undoes \\ and \n, and \" in labels.
func unescape(s string, label bool) (string, error) {
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		if s[i] != '\\' {
			b.WriteByte(s[i])
			continue
		}
		i++
		switch {
		case i < len(s) && s[i] == '\\':
			b.WriteByte('\\')
		case i < len(s) && s[i] == 'n':
			b.WriteByte('\n')
		case i < len(s) && s[i] == '"' && label:
			b.WriteByte('"')
		default:
			return "", fmt.Errorf("bad escape in %q", s)
		}
	}
	return b.String(), nil
}

// endFamily checks the family that was being read, if there is one.
func (r *reader) endFamily() {
	if r.now != nil {
		r.checkFamily(r.now)
	}
	r.now = nil
}

// checkFamily checks that a family's name and samples fit its type.
func (r *reader) checkFamily(f *Family) {
	suffix := f.Name[strings.LastIndexByte(f.Name, '_')+1:]
	switch f.Kind {
	case "":
		r.fail("%s has no TYPE", f.Name)
	case "counter":
		r.checkCounter(f, suffix)
	case "gauge":
		if slices.Contains([]string{"total", "bucket", "count", "sum"}, suffix) {
			r.fail("gauge %s ends as something else does", f.Name)
		}
	case "histogram":
		r.checkHistogram(f)
	}
}

func (r *reader) checkCounter(f *Family, suffix string) {
	if suffix != "total" {
		r.fail("counter %s does not end in _total", f.Name)
	}
	for _, s := range f.Samples {
		if s.Value < 0 || math.IsNaN(s.Value) {
			r.fail("counter %s is %v", s.id(""), s.Value)
		}
	}
}

// checkHistogram checks the buckets of each series.
func (r *reader) checkHistogram(f *Family) {
	type series struct {
		bound, below, count float64
		buckets             int
		infinite, sum, has  bool
	}
	all := map[string]*series{}
	for _, s := range f.Samples {
		line := s
		line.Name = f.Name
		id := line.id("le")
		h := all[id]
		if h == nil {
			h = &series{bound: math.Inf(-1)}
			all[id] = h
		}
		switch s.Name[len(f.Name):] {
		case "_sum":
			h.sum = true
		case "_count":
			h.count, h.has = s.Value, true
		default:
			bound, err := strconv.ParseFloat(s.Labels["le"], 64)
			if err != nil || bound <= h.bound {
				r.fail("%s: le=%q does not ascend", id, s.Labels["le"])
			}
			if s.Value < h.below {
				r.fail("%s: bucket %q holds less than the one before", id, s.Labels["le"])
			}
			h.bound, h.below, h.infinite = bound, s.Value, math.IsInf(bound, 1)
			h.buckets++
		}
	}
	for id, h := range all {
		if !h.infinite || !h.sum || !h.has || h.count != h.below || h.buckets < 2 {
			r.fail("%s: no +Inf bucket at the end, no sum, or a count (%v) that is not that of +Inf (%v)", id, h.count, h.below)
		}
	}
}

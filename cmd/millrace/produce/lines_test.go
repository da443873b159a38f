package produce

import (
	"errors"
	"io"
	"runtime"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/protocol"
)

var rawLines = lineReader{raw: true, longest: protocol.MaxMessageBytes}

func linesOf(t *testing.T, r io.Reader) []string {
	lines := []string{}
	require.NoError(t, rawLines.each(r, func(line []byte) error {
		lines = append(lines, string(line))
		return nil
	}))
	return lines
}

func TestLines(t *testing.T) {
	long := strings.Repeat("x", 600<<10)
	for text, want := range map[string][]string{
		"":                    {},
		"a":                   {"a"},
		"a\n":                 {"a"},
		"\n\na\r\n\n":         {"", "", "a\r", ""},
		long + "\nb\n" + long: {long, "b", long},
	} {
		require.Equal(t, want, linesOf(t, strings.NewReader(text)))
		if len(text) < 100 {
			require.Equal(t, want, linesOf(t, iotest.OneByteReader(strings.NewReader(text))))
		}
	}
}

func TestLineLongerThanAnyMessageIsRefusedBeforeItIsKept(t *testing.T) {
	err := rawLines.each(io.MultiReader(strings.NewReader("a\n"), endless{}), func([]byte) error { return nil })
	require.ErrorIs(t, err, protocol.TooLarge)
}

func TestRefusedLineTakesOnlyItsOwnMemory(t *testing.T) {
	const limit = 8 << 20
	asked := 0
	lines := lineReader{longest: limit / 2, longer: func() (int, error) { asked++; return limit, nil }}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	err := lines.each(endless{}, func([]byte) error { return nil })
	runtime.ReadMemStats(&after)
	require.EqualValues(t, limit, protocol.AsError(err).Limit)
	require.Equal(t, 1, asked)
	require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(2*limit))
}

func TestEveryEndingOfAJSONLineRestartsItsLimit(t *testing.T) {
	const text = "aa\rbb\rcc\r\n\rdd\n\nee\r"
	for _, r := range []io.Reader{strings.NewReader(text), iotest.OneByteReader(strings.NewReader(text))} {
		var lines []string
		require.NoError(t, lineReader{longest: 2}.each(&lfEndings{in: r}, func(line []byte) error {
			lines = append(lines, string(line))
			return nil
		}))
		require.Equal(t, []string{"aa", "bb", "cc", "", "dd", "", "ee"}, lines)
	}
}

func TestLongJSONLineForATopicThatCannotBeDescribed(t *testing.T) {
	longest, err := longestJSONLine(protocol.TopicInfo{}, &protocol.Error{Code: protocol.Timeout})
	require.NoError(t, err)
	require.Equal(t, recordjson.MaxLine(protocol.MaxMessageBytes), longest)

	missing := &protocol.Error{Code: protocol.UnknownTopic}
	lines := lineReader{longer: func() (int, error) { return longestJSONLine(protocol.TopicInfo{}, missing) }}
	require.ErrorIs(t, lines.each(endless{}, nil), protocol.UnknownTopic)
}

// endless is a line without end.
type endless struct{}

func (endless) Read(p []byte) (int, error) {
	for i := range p {
		p[i] = 'x'
	}
	return len(p), nil
}

func TestLineErrorsEndTheReading(t *testing.T) {
	broken := errors.New("broken")
	require.ErrorIs(t, rawLines.each(io.MultiReader(strings.NewReader("a"), iotest.ErrReader(broken)), func([]byte) error { return nil }), broken)
	n := 0
	require.ErrorIs(t, rawLines.each(strings.NewReader("a\nb\n"), func([]byte) error { n++; return broken }), broken)
	require.Equal(t, 1, n)
}

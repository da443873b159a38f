package textfile_test

import (
	"runtime"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/textfile"
)

func TestReadAllStopsAtItsLimit(t *testing.T) {
	for _, limit := range []int{0, 1, 4 << 10, 100_000} {
		text := strings.Repeat("x", limit)
		got, err := textfile.ReadAll("input", iotest.HalfReader(strings.NewReader(text)), limit)
		require.NoError(t, err)
		require.Equal(t, text, string(got))

		longer := strings.NewReader(text + "12")
		_, err = textfile.ReadAll("input", longer, limit)
		require.ErrorContains(t, err, "input is larger than the limit")
		require.Equal(t, 1, longer.Len())
	}
}

func TestDecodingUTF16TakesOnlyTheMemoryOfItsResult(t *testing.T) {
	const characters = 1 << 18
	data := []byte("\xff\xfe" + strings.Repeat("x\x00", characters))
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	text := textfile.Decode(data)
	runtime.ReadMemStats(&after)
	require.Len(t, text, characters)
	require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(2*characters))
}

func TestCutLineAgreesWithLines(t *testing.T) {
	rest := []byte("a\r\n\rb\n\nc\rd")
	for _, want := range textfile.Lines(rest) {
		var line []byte
		line, rest = textfile.CutLine(rest)
		require.Equal(t, want, string(line))
	}
	require.Empty(t, rest)
}

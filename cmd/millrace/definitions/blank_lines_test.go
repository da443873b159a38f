package definitions

import (
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestBlankLinesTakeNoMemory(t *testing.T) {
	const lines = 1 << 20
	text := []byte("[schema t]\ndocument = {\r\n}" + strings.Repeat("\n", lines) + "[topic t]")
	var found problems
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	sections := parseSections("file", text, &found)
	runtime.ReadMemStats(&after)
	require.Empty(t, found)
	require.Equal(t, "{\n}", sections[0].entries[0].value)
	require.Equal(t, place{"file", 3 + lines}, sections[1].at)
	require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(lines))
}

func TestOverlongLineIsRefusedUnread(t *testing.T) {
	var found problems
	parseSections("file", []byte(strings.Repeat("x", maxLineBytes+1)), &found)
	require.Len(t, found, 1)
	require.Contains(t, found[0].Message, "the line is longer")
}

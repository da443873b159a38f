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
	var sections []*section
	parseSections("file", text, &found, func(s *section) { sections = append(sections, s) })
	runtime.ReadMemStats(&after)
	require.Empty(t, found)
	require.Equal(t, "{\n}", sections[0].entries[0].value)
	require.Equal(t, place{"file", 3 + lines}, sections[1].at)
	require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(lines))
}

func TestOverlongLineIsRefusedUnread(t *testing.T) {
	var found problems
	parseSections("file", []byte(strings.Repeat("x", maxLineBytes+1)), &found, nil)
	require.Len(t, found, 1)
	require.Contains(t, found[0].Message, "the line is longer")
}

func TestOverlongSectionsAreRefused(t *testing.T) {
	longLine := strings.Repeat(" ", maxLineBytes/2) + "\n"
	for want, text := range map[string]string{
		"the section has more than": "[topic t]\n" + strings.Repeat("a=b\n", maxEntries+1),
		"the document is longer":    "[schema t]\ndocument = {\n" + longLine + longLine + "}",
	} {
		var found problems
		parseSections("file", []byte(text), &found, func(*section) {})
		require.Len(t, found, 1)
		require.Contains(t, found[0].Message, want)
	}
}

func TestAWrongFileIsNotReadToItsEnd(t *testing.T) {
	var found problems
	taken := 0
	parseSections("file", []byte(strings.Repeat("[x]\n", 10*maxProblems)), &found, func(s *section) {
		new(Set).add(s, &found)
		taken++
	})
	require.LessOrEqual(t, taken, maxProblems+1)
}

package recordjson

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestItemsEndStringsAtTheFirstUnescapedQuote(t *testing.T) {
	var items []string
	for item := range Items([]byte(`["", "\\", "\",", "\\\",\\\\", ["]\""]]`)) {
		items = append(items, string(item))
	}
	require.Equal(t, []string{`""`, `"\\"`, `"\","`, `"\\\",\\\\"`, `["]\""]`}, items)
}

func TestAStringWithEscapesIsCopiedOnce(t *testing.T) {
	value := []byte(`"` + strings.Repeat("x", 1000) + `\n"`)
	allocations := testing.AllocsPerRun(100, func() {
		if _, err := Bytes(value); err != nil {
			t.Fatal(err)
		}
	})
	require.LessOrEqual(t, allocations, 1.0)
}

func TestParsingALineAllocatesOnlyItsObject(t *testing.T) {
	line := []byte(`{"key":"k","value":"v"}`)
	allocations := testing.AllocsPerRun(100, func() {
		if _, err := Parse(line, "a test"); err != nil {
			t.Fatal(err)
		}
	})
	require.LessOrEqual(t, allocations, 1.0)
}

// Each member takes about ten times the memory of its text.
func TestALineWithTooManyFieldsIsNotReadToItsEnd(t *testing.T) {
	object, err := parseJSONObject([]byte(`{`+strings.Repeat(`"":0,`, 2*maxFields)+`"":0}`), maxFields)
	require.NoError(t, err)
	require.Len(t, object, maxFields)
}

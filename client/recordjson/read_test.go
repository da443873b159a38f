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

func TestALineIsExactlyOneObject(t *testing.T) {
	for _, line := range []string{`{`, `{"value"}`, `{"value":1`, `{"value":1,}`, `{"value":1]`, `{"value":[1}`, `{1:1}`, `{"value":1}x`, `{"value":1}{}`} {
		_, err := ParseLine([]byte(line), "a test")
		require.ErrorContains(t, err, "takes one JSON object per line", line)
		require.Nil(t, Key([]byte(`{"key":"k",`+line[1:])), line)
	}
	m, err := Parse([]byte(`{ "value" : {"a":"\ud800","a":2} , "key":"\ud83d\ude00" } `), "a test")
	require.NoError(t, err)
	require.Equal(t, `{"a":"\ud800","a":2}`, string(m.Value))
	require.Equal(t, "😀", string(m.Key))
}

func TestUnpairedSurrogatesAreNotDecoded(t *testing.T) {
	for _, text := range []string{`"\ud800"`, `"\udc00x"`, `"\ud800\u0041"`, `"\ud800\n"`} {
		_, err := Bytes([]byte(text))
		require.ErrorIs(t, err, errSurrogate, text)
		require.ErrorIs(t, Unmarshal([]byte("["+text+"]"), new([]string)), errSurrogate, text)
	}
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

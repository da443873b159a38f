package textfile_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/textfile"
)

func TestTextIsDecoded(t *testing.T) {
	for input, want := range map[string]string{
		"":                              "",
		"a\r\n":                         "a\r\n",
		"\xef\xbb":                      "\xef\xbb",
		"\xef\xbb\xbf":                  "",
		"\xef\xbb\xbfa\xef\xbb\xbf":     "a\xef\xbb\xbf",
		"\xff\xfe":                      "",
		"\xff\xfea\x00\xe9\x00\n\x00":   "aé\n",
		"\xfe\xff\x00a\xd8\x3d\xde\x00": "a😀",
		"\xff\xfe" + strings.Repeat("\x3d\xd8\x00\xde", 20_000): strings.Repeat("😀", 20_000),
	} {
		require.Equal(t, want, string(textfile.Decode([]byte(input))))
	}
}

func TestOtherInputKeepsItsBytes(t *testing.T) {
	for name, input := range map[string]string{
		"UTF-16 without a BOM": "a\x00b\x00",
		"odd length":           "\xff\xfea\x00\n",
		"unpaired surrogate":   "\xff\xfe\x3d\xd8a\x00",
		"truncated pair":       "\xff\xfea\x00\x3d\xd8",
		"UTF-32":               "\xff\xfe\x00\x00a\x00\x00\x00",
		"control character":    "\xfe\xff\x00\x01",
	} {
		require.Equal(t, input, string(textfile.Decode([]byte(input))), name)
	}
}

func TestLineEndings(t *testing.T) {
	require.Equal(t, []string{"a", "b", "c", "", "d", ""}, textfile.Lines([]byte("a\nb\r\nc\r\rd\r")))
	for line, want := range map[string]string{"a": "a", "a\n": "a", "a\r\n": "a", "a\r": "a", "a\r\r\n": "a\r"} {
		require.Equal(t, want, string(textfile.TrimLineEnding([]byte(line))))
	}
}

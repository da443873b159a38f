package textfile

import (
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"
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
		require.Equal(t, want, string(Decode([]byte(input))))
		for _, src := range []io.Reader{strings.NewReader(input), iotest.OneByteReader(strings.NewReader(input)), iotest.DataErrReader(strings.NewReader(input))} {
			got, err := io.ReadAll(NewReader(src))
			require.NoError(t, err)
			require.Equal(t, want, string(got))
		}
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
		require.Equal(t, input, string(Decode([]byte(input))), name)
		got, err := io.ReadAll(NewReader(strings.NewReader(input)))
		require.NoError(t, err, name)
		require.Equal(t, input, string(got), name)
	}
}

func TestReaderReportsUTF16ThatTurnsInvalid(t *testing.T) {
	for _, tail := range []string{"\x00\x00", "b"} {
		got, err := io.ReadAll(NewReader(io.MultiReader(strings.NewReader("\xff\xfea\x00"), strings.NewReader(tail))))
		require.ErrorIs(t, err, ErrInvalidUTF16)
		require.ErrorContains(t, err, "at byte 4")
		require.Equal(t, "a", string(got))
	}
}

func TestReaderDoesNotWaitForMoreInput(t *testing.T) {
	for _, input := range []string{"\n", "\xef\xbb\xbf\n", "\xff\xfe\n\x00"} {
		later := strings.NewReader("later")
		buffer := make([]byte, 16)
		n, err := NewReader(io.MultiReader(strings.NewReader(input), later)).Read(buffer)
		require.NoError(t, err)
		require.Equal(t, "\n", string(buffer[:n]))
		require.Equal(t, 5, later.Len())
	}
}

func TestLineEndings(t *testing.T) {
	require.Equal(t, []string{"a", "b", "c", "", "d", ""}, Lines([]byte("a\nb\r\nc\r\rd\r")))
	for line, want := range map[string]string{"a": "a", "a\n": "a", "a\r\n": "a", "a\r": "a", "a\r\r\n": "a\r"} {
		require.Equal(t, want, string(TrimLineEnding([]byte(line))))
	}
}

package recordjson

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPlainWordsEndAtTheFirstWordWithAnotherByte(t *testing.T) {
	for c, plain := range isPlain {
		for at := range 16 {
			text := bytes.Repeat([]byte("x"), 20)
			text[at] = byte(c)
			want := at / 8 * 8
			if plain {
				want = 16
			}
			require.Equal(t, want, plainWords(text), "%q", text)
		}
	}
}

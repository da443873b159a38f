package scan

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTrimZerosKeepsTheLastByteWhereverItIs(t *testing.T) {
	b := make([]byte, 3*len(zeros)+7)
	require.Empty(t, TrimZeros(b))
	for i := range b {
		b[i] = 1
		require.Len(t, TrimZeros(b), i+1)
		b[i] = 0
	}
}

func TestWindowShowsNothingOfAnotherFileAfterRelease(t *testing.T) {
	shows := func(w *Window, want string) {
		got, err := w.Rest(0)
		require.NoError(t, err)
		require.Equal(t, want, string(got))
	}
	a, b := NewWindow(strings.NewReader("first"), 5), NewWindow(strings.NewReader("2nd"), 3)
	shows(a, "first")
	a.Release()
	a.Release()
	shows(b, "2nd")
	shows(a, "first")
	shows(b, "2nd")
}

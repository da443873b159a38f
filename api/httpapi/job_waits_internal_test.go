//go:build !skiplong

package httpapi

import (
	"runtime"
	"testing"
	"weak"

	"github.com/stretchr/testify/require"
)

func TestWaitStreamDoesNotKeepWrittenLinesAlive(t *testing.T) {
	w := &waitStream{arrived: make(chan struct{}, 1), left: 2}
	w.add(waitLine{Status: new(jobStatus)}, true)
	lines, done := w.take()
	require.False(t, done)
	require.NotNil(t, lines[0].Status)
	status := weak.Make(lines[0].Status)

	runtime.GC()
	require.Nil(t, status.Value())
	runtime.KeepAlive(w)
}

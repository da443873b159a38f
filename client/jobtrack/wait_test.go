package jobtrack

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A request for many jobs holds the waits that have ended until the last one does.
func TestAnEndedWaitReportsItsResultAndDropsIt(t *testing.T) {
	var reported Answer
	w := &wait{report: func(a Answer) { reported = a }}
	w.last.Result = "done"

	w.end(nil)

	require.Equal(t, "done", reported.Status.Result)
	require.Empty(t, w.last.Result)
}

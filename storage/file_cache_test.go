package storage

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestForgettingASegmentDoesNotVisitAllOthers(t *testing.T) {
	c := fileCache{limit: 1000}
	segments := make([]segment, 640)
	for i := range segments {
		c.idle(&segments[i])
	}
	for i := range 9 {
		c.forget(&segments[i])
	}
	require.Len(t, c.queue, 640)
	c.forget(&segments[9])
	require.Len(t, c.queue, 630, "closed logs do not stay in memory")
}

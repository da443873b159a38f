//go:build !skiplong

package server

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

func TestNoGrantOvertakesOneThatIsNotVisibleYet(t *testing.T) {
	q := queueDelivery{grants: []protocol.Grant{{Base: 0, Records: 1}, {Base: 5, Records: 1}, {Base: 6, Records: 1}}, firstUnsent: 1}
	n, lost := q.unreadable(&storage.RangeError{Offset: 5, Start: 0, End: 5})
	require.Equal(t, 2, n)
	require.False(t, lost)
}

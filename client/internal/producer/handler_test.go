//go:build !skiplong

package producer

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestFollowUpsAreRepeatedOnlyAfterALimitAndInTheOrderOfTheirKey(t *testing.T) {
	messages := []Message{{Key: []byte("a")}, {Key: []byte("b")}, {Key: []byte("a")}}
	for _, c := range []struct {
		results    []error
		repeatable bool
	}{
		{[]error{nil, protocol.Throttled, nil}, true},
		{[]error{nil, protocol.Quota, ErrBufferFull}, true},
		{[]error{protocol.Throttled, nil, nil}, false},
		{[]error{nil, protocol.Throttled, protocol.Denied}, false},
		{[]error{nil, protocol.Throttled, protocol.UnknownOutcome}, false},
	} {
		_, repeatable := failedFollowUps(messages, c.results)
		require.Equal(t, c.repeatable, repeatable, "%v", c.results)
	}
}

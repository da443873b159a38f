//go:build !skiplong

package gate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/operation"
)

func TestAuthorizeHasACheckForEveryCustomOperation(t *testing.T) {
	for _, row := range operation.Table {
		require.Equal(t, row.Named == operation.Custom, checks[protocol.Opcode(row.Opcode)] != nil, row.Name)
	}
}

package forward

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/protocol/operation"
	"github.com/millrace-mq/millrace/protocol"
)

func TestEveryMergedRowHasItsFunction(t *testing.T) {
	for _, row := range operation.Table {
		require.Equal(t, row.Route == operation.Merged, merges[protocol.Opcode(row.Opcode)] != nil, row.Name)
	}
}

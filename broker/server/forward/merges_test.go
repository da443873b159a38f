package forward

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/operation"
)

func TestEveryMergedRowHasItsFunction(t *testing.T) {
	for _, row := range operation.Table {
		require.Equal(t, row.Route == operation.Merged, merges[protocol.Opcode(row.Opcode)] != nil, row.Name)
	}
}

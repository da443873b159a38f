package kafkawire

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestDetailsOutOfRangeAreRefused(t *testing.T) {
	for _, text := range []string{"name", `{"handoff":-1}`, `{"handoff":9000000000000000000}`, `{"host":"` + strings.Repeat("a", MaxHost+1) + `"}`,
		`{"assignors":[4` + strings.Repeat(",4", maxAssignors) + `]}`} {
		_, err := GroupDetailsOf(&protocol.GroupJoin{Flags: protocol.GroupDetails, Client: text})
		require.ErrorIs(t, err, protocol.BadRequest, text)
	}
}

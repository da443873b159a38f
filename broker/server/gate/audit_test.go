//go:build !skiplong

package gate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

func TestAuditLogDistinguishesClusterChanges(t *testing.T) {
	for want, m := range map[string]adminwire.Change{
		"t move 1 from a to b": {Action: adminwire.Move, Partition: 1, Node: "a", To: "b"},
		"t cancel move 1":      {Action: adminwire.CancelMove, Partition: 1},
		"remove a":             {Action: adminwire.Remove, Node: "a"},
		"cancel remove a":      {Action: adminwire.CancelRemove, Node: "a"},
	} {
		require.Equal(t, want, Subject(protocol.OpClusterChange, []byte("t"), m.AppendTo(nil)))
	}
}

package wire

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func refusalWith(detail string) *protocol.Error {
	sent := protocol.Error{Code: protocol.BadRequest, Detail: detail}
	return protocol.AsError(refusal(sent.Code, sent.AppendTo(nil)))
}

func TestASettingThatIsNewerThanTheBrokerIsNamed(t *testing.T) {
	for owner, table := range map[string][]protocol.SettingSpec{"topic": protocol.Settings, "queue": protocol.QueueSettings} {
		for spec := range slices.Values(table) {
			got := refusalWith(fmt.Sprintf("unknown %s setting %d", owner, spec.ID))
			require.ErrorIs(t, got, protocol.BadRequest)
			require.Equal(t, spec.Name, got.Setting)
			require.ErrorContains(t, got, " setting "+spec.Name+"; upgrade the broker")
		}
	}
}

func TestNoUpgradeIsAdvisedForASettingThatNoReleaseTakes(t *testing.T) {
	for _, detail := range []string{"unknown topic setting 256", "unknown queue setting 1", "unknown queue setting 999", "unknown topic setting 65537"} {
		require.EqualError(t, refusalWith(detail), "BAD_REQUEST: "+detail)
	}
}

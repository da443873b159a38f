package client_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestAForeignWildcardIsRefusedUnlessTheQueueHasIt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		spec := protocol.SubscriptionSpec{Name: "q", Match: "type=order.>"}
		_, err := c.CreateSubscription(t.Context(), "t", spec, false)
		require.ErrorIs(t, err, protocol.BadRequest)
		require.ErrorContains(t, err, `you probably mean type=order.*; to match that very text, write order.\>`)

		spec.Match = `type=order.\>`
		info, err := c.CreateSubscription(t.Context(), "t", spec, false)
		require.NoError(t, err)
		require.Equal(t, "type=order.>", info.Spec.Match, "release 0.9.0 cannot read the escape")
		_, err = c.AlterSubscription(t.Context(), "t", info.Spec)
		require.NoError(t, err)

		spec.Match = "type=order.#"
		_, err = c.AlterSubscription(t.Context(), "t", spec)
		require.ErrorIs(t, err, protocol.BadRequest)
	})
}

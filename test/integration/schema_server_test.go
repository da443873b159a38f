package integration

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestValidationUsesTheServersBudget(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) { o.InflightBytes = 800 << 20 }})
		require.EqualValues(t, 700<<20, b.Broker.Runtime().Validation.Limit())
	})
}

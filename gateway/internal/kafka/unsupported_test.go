package kafka

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/millrace-mq/millrace/test/testenv"
)

func TestUnsupportedAPIsAreNotAdvertised(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		ctx, admin := t.Context(), kadm.NewClient(start(t).franz())
		_, err := admin.AlterClientQuotas(ctx, nil)
		require.ErrorContains(t, err, "too old")
	})
}

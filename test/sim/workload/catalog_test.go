package workload

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/protocol"
)

func TestEverySettingGetsValidValuesFromTheCatalogOrItsDeclaration(t *testing.T) {
	for _, spec := range slices.Concat(protocol.Settings, protocol.QueueSettings) {
		for _, texts := range [][]string{new(Env).valuesOf(spec.Name), declaredValues(&spec)} {
			require.NotEmpty(t, texts, spec.Name)
			for _, text := range texts {
				_, err := manage.ParseSetting(&spec, text)
				require.NoError(t, err)
			}
		}
	}
}

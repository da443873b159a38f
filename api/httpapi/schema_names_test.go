//go:build !skiplong

package httpapi

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEachSchemaNameStandsForOneType(t *testing.T) {
	_, err := openAPI(routes(), "")
	require.NoError(t, err)

	type Problem struct{}
	clashing := &route{method: "GET", path: "/clash", output: reflect.TypeFor[Problem]()}
	_, err = openAPI([]*route{clashing}, "")
	require.ErrorContains(t, err, "both have the schema name Problem")
}

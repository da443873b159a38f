package integration

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/manage"
)

func TestAHeaderWithTwoReadingsIsRefusedWithAFormThatWorks(t *testing.T) {
	_, _, err := manage.ParseHeader("at=12:30")
	require.ErrorContains(t, err, "write at:12:30")

	name, value, err := manage.ParseHeader("at:12:30")
	require.NoError(t, err)
	require.Equal(t, []string{"at", "12:30"}, []string{name, value})
}

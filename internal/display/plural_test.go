package display_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/display"
)

func TestOnlyOneIsSingular(t *testing.T) {
	for n, want := range map[int]string{0: "0 replicas are", 1: "1 replica is", 2: "2 replicas are", 21: "21 replicas are"} {
		require.Equal(t, want, display.Count(n, "replica")+" "+display.Plural(n, "is", "are"))
	}
}

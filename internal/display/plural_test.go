package display

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOnlyOneIsSingular(t *testing.T) {
	for n, want := range map[int]string{0: "0 replicas are", 1: "1 replica is", 2: "2 replicas are", 21: "21 replicas are"} {
		require.Equal(t, want, Count(n, "replica")+" "+Plural(n, "is", "are"))
	}
}

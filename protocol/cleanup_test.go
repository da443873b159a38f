package protocol_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/millrace-mq/millrace/protocol"
)

func TestCleanupIsReadAsItIsWritten(t *testing.T) {
	for c := CleanupDelete; c <= CleanupDelete|CleanupCompact; c++ {
		again, ok := ParseCleanup(c.String())
		require.True(t, ok)
		require.Equal(t, c, again)
	}
	c, ok := ParseCleanup("delete+compact")
	require.True(t, ok)
	require.Equal(t, CleanupDelete|CleanupCompact, c)
	for _, bad := range []string{"", ",", "never", "compact,never"} {
		_, ok := ParseCleanup(bad)
		require.False(t, ok, bad)
	}
	require.Contains(t, Cleanup(9).String(), "9")
}

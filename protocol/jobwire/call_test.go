package jobwire_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol/jobwire"
)

func TestNoHashOrUUIDPassesForTheIDOfACall(t *testing.T) {
	now := time.UnixMilli(1_800_000_000_000)
	id := jobwire.NewCallID(now)
	require.True(t, jobwire.IsCallID(id))
	kind, at := jobwire.ParseID(id)
	require.Equal(t, jobwire.UniqueID, kind)
	require.Equal(t, now, at)

	require.False(t, jobwire.IsCallID("d41d8cd98f008ca1e9800998ecf8427e"))
	require.False(t, jobwire.IsCallID("01a3185c-5000-8ca1-8980-0998ecf8427e"))
}

package serve

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestAFileThatEndsInATornRecordIsReplayedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, disk := &collector{}, vfs.NewMem()
		require.NoError(t, writeAt(disk, []byte("\na\n\ntorn\x00\x00"), 0))
		s := open(t, log, disk)
		write(s, "")
		require.Equal(t, "a\ntorn\n", log.String())
		require.Zero(t, s.Status())
	})
}

package storage

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/index"
)

func TestARewrittenSegmentDoesNotOutgrowItsIndex(t *testing.T) {
	f := protocol.Frame(runOf(t, 1, 1, 100, 1).Bytes)
	n := &successor{index: index.NewBuilder(index.Place{}), pos: MaxSegmentBytes - int64(len(f))}
	require.NoError(t, n.add(f))
	require.ErrorIs(t, n.add(f), errOutgrown)
}

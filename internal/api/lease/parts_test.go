package lease

import (
	"runtime"
	"testing"
	"weak"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/api/native"
)

func TestRecycledPartsDoNotKeepTheirRequestAlive(t *testing.T) {
	var s partitionScheduler
	parts := s.takeParts(2)
	parts[1].sub = new(native.Subscription)
	sub := weak.Make(parts[1].sub)

	s.recycleParts(parts)

	runtime.GC()
	require.Nil(t, sub.Value())
	runtime.KeepAlive(parts)
}

package wire

import (
	"runtime"
	"testing"
	"weak"

	"slices"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestCopierKeepsNilApartFromEmptyAndRecordsApart(t *testing.T) {
	var c Copier
	empty := c.Copy(&Record{Record: protocol.Record{Key: []byte{}}})
	require.NotNil(t, empty.Key)
	require.Nil(t, empty.Value)

	first := c.Copy(&Record{Record: protocol.Record{Key: []byte("k"), Value: []byte("first")}})
	second := c.Copy(&Record{Record: protocol.Record{Value: []byte("second")}})
	first.Key, first.Value = append(first.Key, '!'), append(first.Value, '!')
	require.Equal(t, "first!", string(first.Value))
	require.Equal(t, "second", string(second.Value))
}

func TestCopierAllocatesForEachBuffer(t *testing.T) {
	var c Copier
	r := &Record{Record: protocol.Record{Value: make([]byte, 100)}}
	require.Less(t, testing.AllocsPerRun(10, func() {
		for range 1000 {
			c.Copy(r)
		}
	}), 25.0)
}

func TestAKeptRecordHoldsFewOthersInMemory(t *testing.T) {
	for _, size := range []int{100, ownBufferBytes, 100_000} {
		var c Copier
		kept := c.Copy(&Record{Record: protocol.Record{Value: []byte("small")}})
		var later []weak.Pointer[byte]
		for range 500 {
			later = append(later, weak.Make(&c.Copy(&Record{Record: protocol.Record{Value: make([]byte, size)}}).Value[0]))
		}
		runtime.GC()
		held := slices.DeleteFunc(later, func(p weak.Pointer[byte]) bool { return p.Value() == nil })
		require.LessOrEqual(t, len(held)*size, 4*copyBufferBytes, "records of %d bytes", size)
		runtime.KeepAlive(kept)
	}
}

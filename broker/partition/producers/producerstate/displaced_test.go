package producerstate

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestDisplacedProducersAreRecognizedAlsoAfterARestore(t *testing.T) {
	before := owner{Table: Table{Limit: 2, Spare: 2}}
	for id := uint64(1); id <= 5; id++ {
		before.send(t, batch(t, id, 0, 0, 1))
	}
	restored := owner{Table: Table{Limit: 2, Spare: 2}, end: before.end}
	require.NoError(t, restored.Restore(before.AppendSnapshot(nil)))
	for _, o := range []*owner{&before, &restored} {
		require.Equal(t, []string{"OUT_OF_SEQUENCE"}, o.send(t, batch(t, 1, 0, 1, 1)))
		o.send(t, batch(t, 2, 0, 0, 1), batch(t, 3, 0, 0, 1))
		require.EqualValues(t, 5, o.end, "first batches are not stored again")
		o.send(t, batch(t, 2, 0, 1, 1))
		require.EqualValues(t, 6, o.end)
		require.Equal(t, []int{2, 4}, []int{o.Len(), o.Remembered()})
	}
}

func TestDisplacedProducersExpireAfterADayOfBatches(t *testing.T) {
	o := owner{Table: Table{Limit: 1, Spare: 10}}
	o.send(t, batch(t, 1, 0, 0, 1))
	o.send(t, batch(t, 2, 0, 0, 1))
	for hour := range uint64(24) {
		o.at += uint64(1000 * time.Hour) // a jump of the clock counts as one hour
		o.send(t, batch(t, 2, 0, uint32(hour+1), 1))
		if hour == 10 {
			o.send(t, batch(t, 3, 0, 0, 1))
			require.NotNil(t, o.find(1))
		}
	}
	o.at++
	o.send(t, batch(t, 4, 0, 0, 1))
	require.Nil(t, o.find(1))
	require.Equal(t, 3, o.Remembered())
}

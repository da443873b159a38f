package table

import (
	"maps"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client/internal/wire"
)

// applyRaw gives rows one record, as a table of bytes does.
func applyRaw(rows *Rows[[]byte], rec *wire.Record) {
	var change Change[[]byte]
	if rec.Value != nil {
		change = rows.Bytes(rec.Value)
	}
	rows.Apply(rec, change)
}

func TestRowsStayBoundedAsKeysComeAndGo(t *testing.T) {
	rows, value := NewRows[[]byte](time.Now), make([]byte, 200)
	var rec wire.Record
	for i := range 50_000 {
		for _, rec.Value = range [][]byte{value, value, nil} {
			rec.Key = strconv.AppendInt(rec.Key[:0], int64(i), 10)
			applyRaw(rows, &rec)
			rows = rows.Swept(true)
		}
	}
	require.Zero(t, rows.present)
	require.Less(t, rows.used, 2*minSweep)
	require.Less(t, rows.count, 10_000)
}

func TestRowsForgetKeysThatHaveOnlyTombstones(t *testing.T) {
	const keys = 100_000
	rows := NewRows[[]byte](time.Now)
	var rec wire.Record
	for i := range keys {
		rec.Key = strconv.AppendInt(rec.Key[:0], int64(i), 10)
		applyRaw(rows, &rec)
		rows = rows.Swept(true)
	}
	require.Less(t, rows.count, keys/2)
}

func TestRowsKeepDeletionsWhileAPartitionIsBehind(t *testing.T) {
	rows := NewRows[[]byte](time.Now)
	rec := wire.Record{Partition: 1}
	rec.Key, rec.Timestamp = []byte("a"), 2
	for _, rec.Value = range [][]byte{make([]byte, 2*minSweep), nil} {
		applyRaw(rows, &rec)
	}
	swept := rows.Swept(false)
	require.NotSame(t, rows, swept)
	rec.Partition, rec.Timestamp, rec.Value = 0, 1, []byte("older")
	applyRaw(swept, &rec)
	require.Zero(t, swept.present)
}

func TestRowsAllocateNothingPerRecord(t *testing.T) {
	rows := NewRows[[]byte](time.Now)
	var rec wire.Record
	rec.Value = make([]byte, 100)
	require.Zero(t, testing.AllocsPerRun(10_000, func() {
		rec.Offset++
		rec.Key = strconv.AppendUint(rec.Key[:0], rec.Offset, 10)
		applyRaw(rows, &rec)
	}))
}

func TestRowsExpireLikeAPlainMap(t *testing.T) {
	rng, now := rand.New(rand.NewPCG(1, 2)), uint64(1)
	rows := NewRows[[]byte](func() time.Time { return time.Unix(0, int64(now)) })
	const never = 0
	want := map[string]uint64{}
	var rec wire.Record
	for range 20_000 {
		key := strconv.Itoa(rng.IntN(300))
		change := rows.Bytes(make([]byte, 500))
		if rng.IntN(4) > 0 {
			change.ExpireAt = now + rng.Uint64N(500)
		}
		rec.Key, want[key] = []byte(key), change.ExpireAt
		rows.Apply(&rec, change)
		rows = rows.Swept(true)

		now += rng.Uint64N(3)
		maps.DeleteFunc(want, func(_ string, at uint64) bool { return at != never && at <= now })
		require.Equal(t, len(want), rows.Len())
		probe := strconv.Itoa(rng.IntN(300))
		_, wanted := want[probe]
		_, found := rows.Get(probe)
		require.Equal(t, wanted, found)
	}
	require.LessOrEqual(t, len(rows.expiries), 300)
}

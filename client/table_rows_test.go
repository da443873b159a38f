package client

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

// applyRaw gives rows one record, as a table of bytes does.
func applyRaw(rows *tableRows[[]byte], rec *Record) {
	var table Table[[]byte]
	rows.apply(rec, table.changeOf(rec, rows))
}

func TestTableRowsStayBoundedAsKeysComeAndGo(t *testing.T) {
	rows, value := newTableRows[[]byte](), make([]byte, 200)
	var rec Record
	for i := range 50_000 {
		for _, rec.Value = range [][]byte{value, value, nil} {
			rec.Key = strconv.AppendInt(rec.Key[:0], int64(i), 10)
			applyRaw(rows, &rec)
			rows = rows.swept(true)
		}
	}
	require.Zero(t, rows.present)
	require.Less(t, rows.used, 2*minSweep)
	require.Less(t, rows.count, 10_000)
}

func TestTableRowsKeepDeletionsWhileAPartitionIsBehind(t *testing.T) {
	rows := newTableRows[[]byte]()
	rec := Record{Partition: 1}
	rec.Key, rec.Timestamp = []byte("a"), 2
	for _, rec.Value = range [][]byte{make([]byte, 2*minSweep), nil} {
		applyRaw(rows, &rec)
	}
	swept := rows.swept(false)
	require.NotSame(t, rows, swept)
	rec.Partition, rec.Timestamp, rec.Value = 0, 1, []byte("older")
	applyRaw(swept, &rec)
	require.Zero(t, swept.present)
}

func TestTableRowsAllocateNothingPerRecord(t *testing.T) {
	rows := newTableRows[[]byte]()
	var rec Record
	rec.Value = make([]byte, 100)
	require.Zero(t, testing.AllocsPerRun(10_000, func() {
		rec.Offset++
		rec.Key = strconv.AppendUint(rec.Key[:0], rec.Offset, 10)
		applyRaw(rows, &rec)
	}))
}

package compat

import (
	"crypto/sha256"
	"encoding/binary"
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// requireKafkaHeaders checks the headers that store_batches in make-data.sh gave to a record.
func requireKafkaHeaders(t *testing.T, offset uint64, got protocol.Headers) {
	digest := sha256.Sum256([]byte(strconv.FormatUint(offset, 10)))
	for name, want := range map[string][]byte{
		"digest": digest[:], "null": {}, "x-kafka-null": {0, 1}, "x-time": binary.BigEndian.AppendUint64(nil, 1000+offset),
	} {
		value, _ := got.Get(name)
		require.Equal(t, want, value, name)
	}
}

func TestStoredKafkaBatchesOpenWhole(t *testing.T) {
	eachArchiveWithRelease(t, "0.6.0", "batches", func(t *testing.T, r Release, dir string) {
		requireKafkaBatches(t, dir, formatsOf(r).node)
	})
	testenv.Run(t, func(t *testing.T) {
		dir := unpack(t, "batches")
		afterStop(t, dir)
		requireKafkaBatches(t, dir, 1)
	})
}

func requireKafkaBatches(t *testing.T, dir string, format int) {
	stored, restored := filepath.Join(dir, "data"), restore(t, filepath.Join(dir, "data.tar"))
	requireSound(t, stored, format)
	requireSound(t, restored, restoredFormat)
	for _, data := range []string{stored, restored} {
		layouts := storedLayouts(t, data)
		require.Contains(t, layouts, protocol.LayoutLZ4Sparse)
		require.Len(t, slices.DeleteFunc(layouts, func(l protocol.Layout) bool { return l != protocol.LayoutKafka }), 4+3)

		c := testenv.Start(t, brokertest.Options{Dir: data}).Client()
		require.Equal(t, paddedNumbers(0, 80), values(t, c, "mixed"))
		require.Equal(t, paddedNumbers(5, 80), values(t, c, "compacted"))
		for r, err := range c.Read(t.Context(), "mixed", client.From(protocol.Start), client.Until(protocol.End)) {
			require.NoError(t, err)
			requireKafkaHeaders(t, r.Offset, r.Headers)
		}
	}
}

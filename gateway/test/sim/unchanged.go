package sim

import (
	"context"
	"math/rand/v2"
	"regexp"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/gateway/internal/kafka"
	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// This file covers the batches that are stored unchanged. The rules of the log apply to them like to any other.

// startConversionChanges turns convert_kafka on and off. Gateways notice that late, so the broker refuses some of their
// unchanged batches, and a producer's retry may have another form than its first attempt.
func (w *kafkaWorkload) startConversionChanges() {
	if !w.On("kafka.convert_kafka", 40) {
		return
	}
	w.Repeat("convert_kafka", 3*time.Second, func(ctx context.Context, rng *rand.Rand) {
		convert := rng.IntN(2) == 0
		_, err := w.native.AlterTopic(ctx, w.name, protocol.TopicSettings{{ID: protocol.SettingConvertKafka, Value: bit.Of[uint64](convert)}})
		w.inspector.note("convert_kafka = %v, error %v", convert, err)
	})
}

// checkUnchanged looks at the records of unchanged batches. Only those name their producer.
func checkUnchanged(e *workload.Env, fetches kgo.Fetches, alwaysConverts bool) {
	codecs := []string{"none", "gzip", "snappy", "lz4", "zstd"}
	fetches.EachRecord(func(r *kgo.Record) {
		if r.ProducerID < 0 {
			return
		}
		codec := codecs[r.Attrs.CompressionType()]
		e.Reach("unchanged batch")
		e.Reach("unchanged batch, codec " + codec)
		if r.Attrs.IsTransactional() {
			e.Reach("unchanged batch of a transaction")
		}
		e.Require(!alwaysConverts && codec != "zstd", "kafka/unchanged", "%d@%d is stored unchanged with codec %s", r.Partition, r.Offset, codec)
	})
}

var lateConversions = regexp.MustCompile(`form="converted_late"} [1-9]`)

// countLateConversions reads the metrics of the gateways that run at the end.
func (w *kafkaWorkload) countLateConversions() {
	for _, g := range w.gateways.processes {
		var text strings.Builder
		out := metrics.NewWriter(&text, nil)
		g.server.(*kafka.Server).WriteMetrics(out)
		if _, err := out.Close(); err == nil && lateConversions.MatchString(text.String()) {
			w.Reach("batch converted after a refusal")
		}
	}
}

package sim

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/klauspost/compress/snappy/xerial"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client"
	rules "github.com/millrace-mq/millrace/gateway/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// numberHeader repeats the number of a record, which also begins its value.
const numberHeader = "number"

// topic is a Kafka topic with its producers.
type topic struct {
	*workload.Env
	gateways   *gateways
	native     *workload.Process
	inspector  *kafkaClient // makes the requests of an administrator
	name       string
	id         [16]byte
	partitions int
	keys       int // how many the records share

	// largeRecords means that some records are within max_message_bytes only as gzip or zstd.
	largeRecords bool
	// largeBatches means that some records are large enough to be sent from their segment.
	largeBatches bool
	// varied means that values shrink little, so that compressed batches are large enough to be stored unchanged.
	varied bool

	mu        sync.Mutex // guards what follows, and the history of the workload
	log       rules.Log
	contents  []content // by number
	producers []*kafkaClient
}

// content is what a producer has put into a record.
type content struct {
	key, value []byte
	timestamp  time.Time
}

// create starts the gateways at a port, and creates the topic.
func (t *topic) create(ctx context.Context, port int, settings *workload.Settings) (err error) {
	if t.gateways, err = startGateways(t.Env, t.name, port, newKafkaServer); err != nil {
		return err
	}
	t.inspector = t.gateways.newKafkaClient(t.gateways.newClient(t.name + "-admin"))
	if t.native, err = t.Connect(ctx, t.name+"-native"); err != nil {
		return err
	}
	settings.Maybe("partitions", 75, "2", "3")
	t.varied = t.On(t.name+".varied_text", 70)
	t.partitions = settings.Get("partitions")
	if err := settings.CreateTopic(ctx, t.native); err != nil {
		return err
	}
	return workload.Eventually(ctx, func() error { return t.findID(ctx) })
}

func (t *topic) findID(ctx context.Context) error {
	request := kmsg.NewPtrMetadataRequest()
	request.Topics = []kmsg.MetadataRequestTopic{{Topic: &t.name}}
	response, err := request.RequestWith(ctx, t.inspector)
	if err != nil {
		return err
	}
	t.id = response.Topics[0].TopicID
	return kerr.ErrorForCode(response.Topics[0].ErrorCode)
}

// startProducers starts producers that send a few records after pauses of the given average.
func (t *topic) startProducers(count int, pause time.Duration) {
	for slot := range count {
		name := fmt.Sprint(t.name, "-prod-", slot)
		var producer *kafkaClient
		t.Repeat(name, pause, func(_ context.Context, rng *rand.Rand) {
			if producer == nil {
				producer = t.newProducer(name, rng)
			}
			for range 1 + rng.IntN(4) {
				t.produce(producer, rng)
			}
			if rng.IntN(40) == 0 && t.On(t.name+".kill_producers", 30) {
				workload.Sleep(producer.alive, workload.Between(rng, 0, 20*time.Millisecond))
				producer.kill()
				producer = nil
			}
		})
	}
}

func (t *topic) newProducer(name string, rng *rand.Rand) *kafkaClient {
	codec := "none"
	if t.On(t.name+".codecs", 70) {
		codec = workload.OneOf(rng, "gzip", "snappy", "lz4", "zstd")
	}
	batchBytes := int32(1_000_000)
	if t.largeRecords { // a batch has room for one of them
		codec, batchBytes = workload.OneOf(rng, "gzip", "zstd"), largeRecord+1000
	}
	t.Reach("codec " + codec)
	producer := t.gateways.newKafkaClient(t.gateways.newClient(name),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		compressWith(codec, rng),
		kgo.ProducerBatchMaxBytes(batchBytes),
		kgo.ProducerLinger(workload.OneOf(rng, 0, 10*time.Millisecond)),
		kgo.ProduceRequestTimeout(workload.OneOf(rng, time.Second, 10*time.Second)),
		kgo.UnknownTopicRetries(-1),
		kgo.ProducerOnDataLossDetected(func(_ string, partition int32) {
			t.Require(false, "kafka/sequence", "%s was told that partition %d has lost its sequence", name, partition)
		}))
	t.mu.Lock()
	defer t.mu.Unlock()
	t.producers = append(t.producers, producer)
	return producer
}

// compressWith returns the option for a codec. Snappy has two formats.
func compressWith(codec string, rng *rand.Rand) kgo.Opt {
	if codec == "snappy" && rng.IntN(2) == 0 {
		return kgo.WithCompressor(xerialSnappy{})
	}
	codecs := map[string]kgo.CompressionCodec{"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(),
		"snappy": kgo.SnappyCompression(), "lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression()}
	return kgo.ProducerBatchCompression(codecs[codec])
}

// xerialSnappy writes Snappy in the blocks of Java's producer.
type xerialSnappy struct{}

// Compress implements kgo.Compressor.
func (xerialSnappy) Compress(_ *bytes.Buffer, src []byte, _ ...kgo.CompressFlag) ([]byte, kgo.CompressionCodecType) {
	return xerial.Encode(nil, src), kgo.CodecSnappy
}

// largeRecord is the padding of a large record, in bytes.
const largeRecord = 20_000

// padding returns the text that follows the number in a value.
func (t *topic) padding(rng *rand.Rand) string {
	switch {
	case t.largeRecords && rng.IntN(20) == 0:
		t.Reach("record that fits only as it was sent")
		return digests(rng, largeRecord)
	case t.largeBatches && rng.IntN(20) == 0:
		return digests(rng, segmentRecord)
	case t.varied:
		return variedText(rng)
	}
	return strings.Repeat("x", workload.OneOf(rng, 0, 0, 100, 100, 3000))
}

// variedText returns text that every codec shrinks, but by less than half. franz-go sends a batch uncompressed if its
// codec saves nothing, and Snappy saves nothing on digests alone.
func variedText(rng *rand.Rand) string {
	size := workload.OneOf(rng, 0, 100, 1000, 1000, 5000)
	return strings.Repeat("x", size/4) + digests(rng, size)
}

// digests returns at least size bytes that LZ4 hardly shrinks. franz-go's zstd needs some repeated text.
func digests(rng *rand.Rand, size int) string {
	var digits []byte
	for len(digits) < size {
		digits = fmt.Appendf(digits, " sha256:%016x%016x%016x%016x", rng.Uint64(), rng.Uint64(), rng.Uint64(), rng.Uint64())
	}
	return string(digits)
}

// produce sends a record, and does not wait for the answer.
func (t *topic) produce(producer *kafkaClient, rng *rand.Rand) {
	key := rng.IntN(t.keys)
	padding := t.padding(rng)
	lateness := workload.OneOf(rng, 0, 0, workload.Between(rng, 0, 5*time.Second))

	t.mu.Lock()
	number := len(t.contents)
	c := content{
		key:       fmt.Append(nil, "key-", key),
		value:     fmt.Append(nil, number, " ", padding),
		timestamp: time.Now().Add(-lateness).Truncate(time.Millisecond),
	}
	p := &rules.Produce{Producer: producer.number, Key: key, Timestamp: t.Since(c.timestamp)}
	p.Start, p.End, p.Partition = t.Now(), model.Never, uint32(key%t.partitions)
	t.contents, t.log.Produces = append(t.contents, c), append(t.log.Produces, p)
	t.mu.Unlock()

	record := &kgo.Record{Topic: t.name, Partition: int32(p.Partition), Key: c.key, Value: c.value, Timestamp: c.timestamp,
		Headers: []kgo.RecordHeader{{Key: numberHeader, Value: fmt.Append(nil, number)}}}
	producer.Produce(producer.alive, record, func(r *kgo.Record, err error) {
		producer.note("record %d is at %d@%d, error %v", number, r.Partition, r.Offset, err)
		if err != nil {
			t.Require(producer.alive.Err() != nil, "kafka/retriable", "%s gave up on record %d: %v", producer.name, number, err)
			return
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		p.End, p.Outcome, p.Offset = t.Now(), model.Done, uint64(r.Offset)
	})
}

// flush waits until the producers have the answers for all their records.
func (t *topic) flush(ctx context.Context) error {
	t.mu.Lock()
	producers := t.producers
	t.mu.Unlock()
	for _, p := range producers {
		if p.alive.Err() != nil {
			continue
		}
		if err := p.Flush(ctx); err != nil {
			return fmt.Errorf("flush %s: %w", p.name, err)
		}
		p.exit()
	}
	return nil
}

// identify returns the number of a record, or -1 unless it has the content that was sent. The caller holds mu.
func (t *topic) identify(key, value, header []byte) int {
	number, err := strconv.Atoi(string(header))
	if err != nil || number < 0 || number >= len(t.contents) {
		return -1
	}
	if c := t.contents[number]; !bytes.Equal(key, c.key) || !bytes.Equal(value, c.value) {
		return -1
	}
	return number
}

// recordOf describes what a Kafka client has read. The caller holds mu.
func (t *topic) recordOf(r *kgo.Record) rules.Record {
	record := rules.Record{Address: model.Address{Partition: uint32(r.Partition), Offset: uint64(r.Offset)}, Number: -1}
	if len(r.Headers) != 1 || r.Headers[0].Key != numberHeader {
		return record
	}
	if number := t.identify(r.Key, r.Value, r.Headers[0].Value); number >= 0 && r.Timestamp.Equal(t.contents[number].timestamp) {
		record.Number = number
	}
	return record
}

// readLog reads the topic with the native client.
func (t *topic) readLog(ctx context.Context) error {
	var stored []rules.Record
	err := t.native.ReadAll(ctx, t.name, func(r *client.Record) {
		header, _ := r.Headers.Get(numberHeader)
		t.mu.Lock()
		defer t.mu.Unlock()
		stored = append(stored, rules.Record{
			Address: model.Address{Partition: r.Partition, Offset: r.Offset},
			Number:  t.identify(r.Key, r.Value, header),
		})
	})
	if err != nil {
		return fmt.Errorf("read %s: %w", t.name, err)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.log.Stored = stored
	return nil
}

package redrive

import (
	"bytes"
	"compress/flate"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

// destination is what a redrive knows about a destination topic. It lets the redrive find out that a letter would be
// refused, without sending it.
type destination struct {
	maxMessage uint64
	keepsLZ4   bool
	partitions uint64
	schema     schemawire.Enforced
	err        error // why the topic could not be described
}

// target returns the cached description of a destination topic. Describing the topic first keeps a redrive from
// automatically recreating a deleted one.
func (r *redrive) target(ctx context.Context, topic string) destination {
	t, known := r.targets[topic]
	if !known {
		var info protocol.TopicInfo
		info, t.err = r.c.DescribeTopic(ctx, topic)
		t.maxMessage, _ = info.Settings.Get(protocol.SettingMaxMessageBytes) // absent only with an error
		compression, _ := info.Settings.Get(protocol.SettingCompression)
		t.keepsLZ4 = protocol.Compression(compression) != protocol.CompressionNone
		t.partitions = uint64(len(info.Partitions))
		if t.err == nil {
			var err error
			t.schema, err = schemawire.FetchEnforced(ctx, r.link, topic)
			// Only a dry run depends on the schema. In a real run the broker validates the copies.
			if r.o.DryRun {
				t.err = err
			}
		}
		r.targets[topic] = t
	}
	return t
}

// message reconstructs the original message of a dead letter, from the letter and the headers that the broker added to
// it. If the letter had no room for the original's headers, they are read from the source topic. It fails if the letter
// has no origin headers or is incomplete, or if the destination topic does not exist.
func (r *redrive) message(ctx context.Context, rec *wire.Record) (producer.Message, error) {
	m := producer.Message{Topic: r.o.Into, Lane: rec.Lane, Key: rec.Key, Value: rec.Value}
	// added has the headers that the broker added, and original those of the message itself.
	added, original := jobwire.SplitDeadLetterHeaders(rec.Headers)
	topic, named := added.Get(jobwire.HeaderOriginTopic)
	text, _ := added.Get(jobwire.HeaderOriginPartition)
	partition, err := strconv.ParseUint(string(text), 10, 32)
	// Without Into, and for a step of a flow, the copy goes back to the partition in which the job died.
	if m.Topic == "" || r.returnsToFlow(rec) {
		if !named || err != nil || partition >= protocol.MaxPartitions {
			return m, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%s/%d@%d has no origin headers", rec.Topic, rec.Partition, rec.Offset), Hint: "name a topic to redrive it into"}
		}
		m.Topic = string(topic)
		if partition < r.target(ctx, m.Topic).partitions { // the topic may have been created again with fewer
			m.Partition = producer.Partition(uint32(partition))
		}
	}
	// The letter is an incomplete copy. If it lacks only headers, they may still be readable in the source topic.
	if lacks, incomplete := added.Get(jobwire.HeaderIncomplete); incomplete {
		text, _ = added.Get(jobwire.HeaderOriginOffset)
		offset, err := strconv.ParseUint(string(text), 10, 64)
		origin := protocol.Address{Topic: string(topic), Partition: uint32(partition), Offset: offset}
		if err == nil && string(lacks) == jobwire.LacksHeaders {
			if original, err = r.originalHeaders(ctx, origin, rec); err != nil && !errors.Is(err, errOriginalGone) && !isRefusal(err) {
				return m, err
			}
		} else {
			err = errors.New("the broker could not read it")
		}
		if err != nil {
			letter := protocol.Address{Topic: rec.Topic, Partition: rec.Partition, Offset: rec.Offset}
			hint := fmt.Sprintf("millrace dlq export %s --address %s prints what the letter has, and millrace dlq drop %[1]s --address %[2]s removes it", rec.Topic, letter)
			return m, &protocol.Error{Code: protocol.BadRequest, Hint: hint,
				Detail: fmt.Sprintf("%s is an incomplete copy of %s: %v", letter, origin, err)}
		}
	}
	target := r.target(ctx, m.Topic)
	original, count := jobwire.CutRedriven(original) // the count of earlier redrives, which is added again below, one higher
	m.Headers = producer.HeaderList(original)
	r.nameLetter(&m, rec, target)
	// If the counter does not fit, a step of a flow drops its origin header, which the broker added after it had
	// checked the size.
	if !target.addCounter(&m, count+1, r.returnsToOrigin(rec)) && flow.IsStep(original) {
		m.Headers = slices.DeleteFunc(m.Headers, func(h producer.Header) bool { return h.Name == flow.HeaderOrigin })
		target.addCounter(&m, count+1, r.returnsToOrigin(rec))
	}
	return m, target.err
}

// addCounter adds the header x-redriven to m, unless that would make the message too large.
func (t destination) addCounter(m *producer.Message, count uint64, isOrigin bool) (added bool) {
	return t.addIfRoom(m, producer.Header{Name: jobwire.HeaderRedriven, Value: strconv.AppendUint(nil, count, 10)}, isOrigin)
}

// addIfRoom adds a header to m, unless that would make the message too large.
func (t destination) addIfRoom(m *producer.Message, h producer.Header, isOrigin bool) (added bool) {
	fit := t.fit(m, isOrigin)
	m.Headers = append(m.Headers, h)
	fits := fit != doesNotFit && t.fit(m, isOrigin) == fit // the header must not need another form of compression
	if producer.HeadersSize(m.Headers) > protocol.MaxHeaders || !fits {
		m.Headers = m.Headers[:len(m.Headers)-1]
		return false
	}
	return true
}

var errOriginalGone = errors.New("the original is gone")

// originalHeaders reads a message's headers from its source topic, for a letter that had no room for all of them. The
// offset alone could name another message in a topic that was created again, so the key, value and time must match the
// letter too.
func (r *redrive) originalHeaders(ctx context.Context, origin protocol.Address, letter *wire.Record) (protocol.Headers, error) {
	if err := r.target(ctx, origin.Topic).err; err != nil {
		return nil, err
	}
	for rec, err := range r.read(ctx, origin.Topic, origin.Partition, origin.Offset, protocol.End, false) {
		if err != nil {
			return nil, err
		}
		if rec.Offset == origin.Offset && rec.Timestamp <= letter.Timestamp && bytes.Equal(rec.Key, letter.Key) && bytes.Equal(rec.Value, letter.Value) {
			return bytes.Clone(rec.Headers), nil
		}
		if rec.Offset >= origin.Offset {
			break
		}
	}
	return nil, errOriginalGone
}

// sizeFit is the form in which a topic accepts a message. A Kafka producer can store a message that is within
// max_message_bytes only when it is compressed, and a redrive must be able to return it.
type sizeFit uint8

const (
	fitsPlain     sizeFit = iota
	fitsAsLZ4             // the broker accepts it in an LZ4 frame of its own
	fitsConverted         // the broker accepts it with rpc.RunConverted
	doesNotFit
)

// fit returns the first form in which the topic accepts m. It tries no compression, then LZ4, then DEFLATE. A topic
// takes back what it has stored in any case, because nobody knows how well its producer had compressed that.
func (t destination) fit(m *producer.Message, isOrigin bool) sizeFit {
	if uint64(m.Size()) <= t.maxMessage {
		return fitsPlain
	}
	if !t.keepsLZ4 || m.Size() > protocol.MaxDecompressed {
		return doesNotFit
	}
	var alone protocol.Batch
	headers, err := producer.AppendHeaders(nil, m.Headers)
	if err != nil || alone.Add(m.Key, m.Value, headers) != nil {
		return doesNotFit
	}
	plain := alone.Seal()
	frame, shrunk := protocol.AppendLZ4(nil, plain, nil)
	switch {
	case shrunk && uint64(len(protocol.Frame(frame).Body())) <= t.maxMessage:
		return fitsAsLZ4
	case isOrigin || deflatesTo(protocol.Frame(plain).Body(), t.maxMessage):
		return fitsConverted
	}
	return doesNotFit
}

// deflatesTo reports whether DEFLATE shrinks data to at most limit bytes. It tries the best level of gzip, and also
// Huffman coding alone, which does better on random digits, as zstd does.
func deflatesTo(data []byte, limit uint64) bool {
	for _, level := range []int{flate.HuffmanOnly, flate.BestCompression} {
		var out bytes.Buffer
		w, _ := flate.NewWriter(&out, level) // fails only for an unknown level
		_, err := w.Write(data)
		if err == nil && w.Close() == nil && uint64(out.Len()) <= limit {
			return true
		}
	}
	return false
}

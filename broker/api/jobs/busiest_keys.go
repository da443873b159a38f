package jobs

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"hash/maphash"
	"math"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/broker/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/protocol"
)

// Limits of BusiestKeys.
const (
	MaxKeySample = 100_000 // messages
	MaxKeys      = 100     // in a result
	maxShownKey  = 256     // bytes
	keyBytes     = 64 << 20
	keyTime      = time.Minute
)

// KeySample is the latest messages of a topic, counted by key. Its JSON form is that of the command line and of HTTP.
type KeySample struct {
	Keys       []KeyCount `json:"keys" doc:"The busiest first."`
	Messages   uint64     `json:"messages" doc:"In the sample."`
	WithoutKey uint64     `json:"without_key" doc:"Messages of the sample that have no key."`
	Distinct   int        `json:"distinct" doc:"The number of different keys that were read."`
	From       string     `json:"from,omitzero" doc:"The time of the oldest message that was read, in RFC 3339."`
	To         string     `json:"to,omitzero" doc:"The time of the newest."`
	Estimated  bool       `json:"estimated" doc:"The sample was too large to read, so counts are scaled up from a part."`
}

// KeyCount is how often a key occurs in a KeySample.
type KeyCount struct {
	Key       *string `json:"key,omitzero"`
	KeyBase64 string  `json:"key_base64,omitzero" doc:"Instead of key, if that is not UTF-8."`
	Truncated bool    `json:"truncated,omitzero" doc:"The key is longer than 256 bytes, and this is its start."`
	Partition uint32  `json:"partition" doc:"Of its latest message."`
	Messages  uint64  `json:"messages"`
	Share     float64 `json:"share" doc:"Of the sample, from 0 to 1."`

	Bytes []byte `json:"-"` // the key, in either case
}

// BusiestKeys counts the keys of a topic's last messages, and returns the limit most frequent ones. The sample covers
// the same period in all partitions, so a busy partition contributes more than a quiet one.
func BusiestKeys(ctx context.Context, cl *client.Client, view *manage.Availability, topic string,
	last uint64, limit int) (KeySample, error) {
	if last < 1 || last > MaxKeySample || limit < 1 || limit > MaxKeys {
		detail := fmt.Sprintf("ask for 1 to %d keys among 1 to %d messages", MaxKeys, MaxKeySample)
		return KeySample{}, &protocol.Error{Code: protocol.BadRequest, Detail: detail}
	}
	ctx, cancel := context.WithTimeout(ctx, keyTime)
	defer cancel()
	partitions, err := view.Available(ctx, cl, topic, nil)
	if err != nil || len(partitions) == 0 {
		return KeySample{Keys: []KeyCount{}}, err
	}
	ranges, err := latestRanges(ctx, cl, topic, partitions, last)
	if err != nil {
		return KeySample{}, err
	}
	counter := keyCounter{seed: maphash.MakeSeed(), indexOf: map[uint64]int{}}
	for _, r := range ranges {
		if r.size() == 0 {
			continue
		}
		budget := keyBytes * r.size() / ranges.size()
		if err := counter.read(ctx, cl, topic, r, budget); err != nil {
			return KeySample{}, err
		}
	}
	return counter.result(limit), nil
}

// offsetRange is the offsets of a partition that are at least from, and below to.
type offsetRange struct {
	partition uint32
	from, to  uint64
}

func (r offsetRange) size() uint64 { return r.to - r.from }

type offsetRanges []offsetRange

func (list offsetRanges) size() (n uint64) {
	for _, r := range list {
		n += r.size()
	}
	return n
}

// latestRanges finds the last messages of a topic without reading any. It bisects the time from which the partitions
// together have that many.
func latestRanges(ctx context.Context, cl *client.Client, topic string, partitions []uint32,
	last uint64) (offsetRanges, error) {
	ends, err := resolveOffsets(ctx, cl, topic, partitions, protocol.End)
	if err != nil {
		return nil, err
	}
	// enough starts at the time early and has at least last messages. tooFew starts at the time late.
	var enough, tooFew offsetRanges
	for _, end := range ends {
		enough = append(enough, offsetRange{end.Partition, min(end.Start, end.Offset), end.Offset})
		tooFew = append(tooFew, offsetRange{end.Partition, end.Offset, end.Offset})
	}
	if enough.size() <= last {
		return enough, nil
	}
	// The bounds do not depend on this machine's clock, which may differ from the broker's.
	early, late := uint64(0), uint64(math.MaxInt64)
	for late-early > uint64(time.Millisecond) && enough.size()-tooFew.size() > last/100 {
		middle := protocol.Position{Kind: protocol.PositionTime, Value: early + (late-early)/2}
		starts, err := resolveOffsets(ctx, cl, topic, partitions, middle)
		if err != nil {
			return nil, err
		}
		since := slices.Clone(enough)
		for i, start := range starts {
			since[i].from = min(max(start.Offset, enough[i].from), tooFew[i].from)
		}
		if since.size() >= last {
			early, enough = middle.Value, since
		} else {
			late, tooFew = middle.Value, since
		}
	}
	// The messages between the two times count as simultaneous, so each partition adds the same fraction of its own.
	fraction := float64(last-tooFew.size()) / float64(enough.size()-tooFew.size())
	var owed float64 // carries the remainders, so that the sum is right
	for i := range tooFew {
		between := tooFew[i].from - enough[i].from
		owed += fraction * float64(between)
		added := min(uint64(max(math.Round(owed), 0)), between)
		owed -= float64(added)
		tooFew[i].from -= added
	}
	return tooFew, nil
}

// resolveOffsets is Client.Offsets that fails if any partition does.
func resolveOffsets(ctx context.Context, cl *client.Client, topic string, partitions []uint32,
	at protocol.Position) ([]protocol.PartitionOffsets, error) {
	list, err := cl.Offsets(ctx, topic, at, partitions...)
	if err != nil {
		return nil, err
	}
	if len(list) != len(partitions) {
		return nil, &protocol.Error{Code: protocol.BadFrame, Detail: "OFFSETS returned other partitions than requested"}
	}
	for _, p := range list {
		if p.Status != protocol.OK {
			return nil, &protocol.Error{Code: p.Status, Detail: fmt.Sprintf("partition %d of %s", p.Partition, topic)}
		}
	}
	return list, nil
}

// keyCounter counts keys by their hashes, so that its memory does not depend on the size of a key.
type keyCounter struct {
	seed    maphash.Seed
	indexOf map[uint64]int // in keys
	keys    []keyTally
	keyless keyTally

	oldest, newest uint64 // ns since 1970
	estimated      bool
}

type keyTally struct {
	start     []byte // up to maxShownKey bytes
	truncated bool
	partition uint32
	latest    uint64  // ns since 1970
	read      int     // messages in the partition that is being read
	total     float64 // messages in the earlier partitions, scaled
}

// read counts the keys in a range. If it runs out of its budget of bytes, what it has read stands for the whole range.
func (k *keyCounter) read(ctx context.Context, cl *client.Client, topic string, r offsetRange, budget uint64) error {
	var seen []int // indexes in k.keys
	var size uint64
	weight := 1.0
	records := cl.Read(ctx, topic, client.OfPartition(r.partition),
		client.From(protocol.At(r.from)), client.Until(protocol.At(r.to)),
		client.SkipCorrupt(), client.IncludeQueueOnly(), client.CreditBytes(readAhead))
	for record, err := range records {
		if _, damaged := errors.AsType[*client.CorruptError](err); damaged {
			continue
		}
		outside, refused := errors.AsType[*protocol.Error](err)
		if refused && outside.Code == protocol.OffsetOutOfRange && outside.From > r.from {
			// Retention has removed the start of the range.
			k.add(seen, weight)
			if r.from = outside.From; r.from >= r.to || size >= budget {
				return nil
			}
			return k.read(ctx, cl, topic, r, budget-size)
		}
		if err != nil {
			return err
		}
		seen = k.count(record, seen)
		size += uint64(len(record.Key) + len(record.Headers) + len(record.Value))
		if covered := record.Offset + 1 - r.from; size > budget && covered < r.size() {
			weight, k.estimated = float64(r.size())/float64(covered), true
			break
		}
	}
	k.add(seen, weight)
	return nil
}

// count notes one message, and appends its key's index to seen if that is the key's first message in the partition.
func (k *keyCounter) count(r *client.Record, seen []int) []int {
	k.oldest = min(cmp.Or(k.oldest, r.Timestamp), r.Timestamp)
	k.newest = max(k.newest, r.Timestamp)
	if r.Key == nil {
		k.keyless.read++
		return seen
	}
	hash := maphash.Bytes(k.seed, r.Key)
	i, known := k.indexOf[hash]
	if !known {
		i = len(k.keys)
		k.indexOf[hash] = i
		start := keyStart(r.Key)
		k.keys = append(k.keys, keyTally{start: bytes.Clone(start), truncated: len(start) < len(r.Key)})
	}
	tally := &k.keys[i]
	if r.Timestamp >= tally.latest {
		tally.latest, tally.partition = r.Timestamp, r.Partition
	}
	if tally.read++; tally.read == 1 {
		seen = append(seen, i)
	}
	return seen
}

// keyStart returns at most maxShownKey bytes of a key. It cuts between characters, so that text stays text.
func keyStart(key []byte) []byte {
	if len(key) <= maxShownKey {
		return key
	}
	end := maxShownKey
	for end > maxShownKey-utf8.UTFMax && !utf8.RuneStart(key[end]) {
		end--
	}
	return key[:end]
}

// add ends a partition, each of whose counted messages stands for weight messages.
func (k *keyCounter) add(seen []int, weight float64) {
	k.keyless.add(weight)
	for _, i := range seen {
		k.keys[i].add(weight)
	}
}

func (t *keyTally) add(weight float64) {
	t.total += weight * float64(t.read)
	t.read = 0
}

func (k *keyCounter) result(limit int) KeySample {
	whole := func(n float64) uint64 { return uint64(math.Round(n)) }
	total := k.keyless.total
	for i := range k.keys {
		total += k.keys[i].total
	}
	s := KeySample{Messages: whole(total), WithoutKey: whole(k.keyless.total), Distinct: len(k.keys)}
	s.Keys, s.Estimated = []KeyCount{}, k.estimated
	if s.Messages > 0 {
		s.From, s.To = recordjson.RFC3339(k.oldest), recordjson.RFC3339(k.newest)
	}
	slices.SortFunc(k.keys, func(a, b keyTally) int {
		return cmp.Or(cmp.Compare(b.total, a.total), bytes.Compare(a.start, b.start))
	})
	for _, t := range k.keys[:min(limit, len(k.keys))] {
		count := KeyCount{Bytes: t.start, Truncated: t.truncated, Partition: t.partition}
		count.Messages, count.Share = whole(t.total), t.total/total
		if utf8.Valid(t.start) {
			count.Key = new(string(t.start))
		} else {
			count.KeyBase64 = base64.StdEncoding.EncodeToString(t.start)
		}
		s.Keys = append(s.Keys, count)
	}
	return s
}

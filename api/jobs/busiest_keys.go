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
	"sync"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// Limits of BusiestKeys.
const (
	MaxKeySample = 100_000  // messages
	MaxKeys      = 100      // in a result
	maxShownKey  = 256      // bytes
	keyBytes     = 64 << 20 // of a sample
	keyTime      = time.Minute

	firstKeySample = 100 // messages, whose size shows how many more fit
	maxKeySamples  = 6   // attempts to find the largest sample that fits
	keyReaders     = 4   // partitions that are read at once, each on a connection of its own
)

// KeySample is the latest messages of a topic, counted by key. Its JSON form is that of the command line and of HTTP.
type KeySample struct {
	Keys       []KeyCount `json:"keys" doc:"The busiest first."`
	Messages   uint64     `json:"messages" doc:"In the sample. Fewer than requested if those exceed 64 MiB."`
	WithoutKey uint64     `json:"without_key" doc:"Messages of the sample that have no key."`
	Distinct   int        `json:"distinct" doc:"The number of different keys that were read."`
	From       string     `json:"from,omitzero" doc:"The time of the oldest message that was read, in RFC 3339."`
	To         string     `json:"to,omitzero" doc:"The time of the newest."`

	Held []uint32 `json:"held_partitions" doc:"An open transaction keeps their latest messages out of the sample."`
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
// the same period in all partitions, so a busy partition contributes more than a quiet one. It has fewer messages if
// they are large.
func BusiestKeys(ctx context.Context, cl *client.Client, view *manage.Availability, topic string,
	last uint64, limit int) (KeySample, error) {
	if last < 1 || last > MaxKeySample || limit < 1 || limit > MaxKeys {
		detail := fmt.Sprintf("ask for 1 to %d keys among 1 to %d messages", MaxKeys, MaxKeySample)
		return KeySample{}, &protocol.Error{Code: protocol.BadRequest, Detail: detail}
	}
	limited, cancel := context.WithTimeout(ctx, keyTime)
	defer cancel()
	sample, err := sampleKeys(limited, cl, view, topic, last, limit)
	if tooSlow := limited.Err() != nil && ctx.Err() == nil; err != nil && tooSlow {
		return KeySample{}, &protocol.Error{
			Code:   protocol.Timeout,
			Detail: fmt.Sprintf("the keys of %s were not counted within a minute: %v", topic, err),
			Hint:   "check that the topic's partitions are available, or count fewer messages",
		}
	}
	return sample, err
}

func sampleKeys(ctx context.Context, cl *client.Client, view *manage.Availability, topic string,
	last uint64, limit int) (KeySample, error) {
	partitions, err := view.Available(ctx, cl, topic, nil)
	if err != nil || len(partitions) == 0 {
		return KeySample{Keys: []KeyCount{}, Held: []uint32{}}, err
	}
	held, err := heldPartitions(ctx, cl, view, topic)
	if err != nil {
		return KeySample{}, err
	}
	ends, err := resolveOffsets(ctx, cl, topic, partitions, protocol.End)
	if err != nil {
		return KeySample{}, err
	}
	sample, err := largestSample(ctx, cl, topic, ends, last, limit)
	sample.Held = held
	return sample, err
}

// heldPartitions returns the partitions in which readers stop at an open transaction.
func heldPartitions(ctx context.Context, cl *client.Client, view *manage.Availability, topic string) ([]uint32, error) {
	held := []uint32{}
	list, err := manage.ListTransactions(ctx, cl, view, topic, nil)
	for _, p := range list {
		err = cmp.Or(err, p.Err)
		if _, found := p.Blocking(); found {
			held = append(held, p.Number)
		}
	}
	return held, err
}

// largestSample counts as many of the last messages as fit in keyBytes. A log can only be read forward, so a read that
// stops early would miss the newest messages. Instead, a small sample shows their size, and larger ones replace it.
func largestSample(ctx context.Context, cl *client.Client, topic string, ends []protocol.PartitionOffsets,
	last uint64, limit int) (KeySample, error) {
	var best KeySample
	var fitting uint64    // the number of messages that gave best
	excessive := last + 1 // the smallest number that is known not to fit, or that is not wanted
	next := min(last, firstKeySample)
	for range maxKeySamples {
		ranges, err := latestRanges(ctx, cl, topic, ends, next)
		if err != nil {
			return KeySample{}, err
		}
		counter, err := countKeys(ctx, cl, topic, ranges)
		if err != nil {
			return KeySample{}, err
		}
		if counter.overflowed() {
			excessive = min(next, ranges.size())
		} else {
			best, fitting = counter.result(limit), next
			wholeTopic := ranges.size() < next
			if wholeTopic || counter.size > keyBytes/2 {
				break
			}
			// The margin allows for older messages that are a little larger.
			next = min(last, next*(keyBytes*9/10)/max(counter.size, 1))
		}
		if next >= excessive {
			next = uint64(math.Sqrt(float64(max(fitting, 1) * excessive)))
		}
		if next <= fitting {
			break
		}
	}
	return best, nil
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
func latestRanges(ctx context.Context, cl *client.Client, topic string, ends []protocol.PartitionOffsets,
	last uint64) (offsetRanges, error) {
	var partitions []uint32
	// enough starts at the time early and has at least last messages. tooFew starts at the time late.
	var enough, tooFew offsetRanges
	for _, end := range ends {
		partitions = append(partitions, end.Partition)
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
	mu      sync.Mutex // the readers of several partitions share it
	seed    maphash.Seed
	indexOf map[uint64]int // in keys
	keys    []keyTally

	messages, keyless uint64
	size              uint64 // bytes
	oldest, newest    uint64 // ns since 1970
}

type keyTally struct {
	start     []byte // up to maxShownKey bytes
	truncated bool
	partition uint32
	latest    uint64 // ns since 1970
	messages  uint64
}

// countKeys counts the keys in the ranges, until the counter overflows.
func countKeys(ctx context.Context, cl *client.Client, topic string, ranges offsetRanges) (*keyCounter, error) {
	k := &keyCounter{seed: maphash.MakeSeed(), indexOf: map[uint64]int{}}
	errs := concurrent.Errors(ranges, keyReaders, func(r offsetRange) error {
		if err := k.read(ctx, cl, topic, r); err != nil {
			return fmt.Errorf("read partition %d: %w", r.partition, err)
		}
		return nil
	})
	return k, cmp.Or(errs...)
}

// overflowed reports that the sample is too large. A single message never is.
func (k *keyCounter) overflowed() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.size > keyBytes && k.messages > 1
}

// read counts the keys in one range.
func (k *keyCounter) read(ctx context.Context, cl *client.Client, topic string, r offsetRange) error {
	if r.from >= r.to || k.overflowed() {
		return nil
	}
	records := cl.Read(ctx, topic, client.OfPartition(r.partition),
		client.From(protocol.At(r.from)), client.Until(protocol.At(r.to)),
		client.SkipCorrupt(), client.IncludeQueueOnly(), client.CreditBytes(readAhead), client.ReuseBuffers())
	for record, err := range records {
		if _, damaged := errors.AsType[*client.CorruptError](err); damaged {
			continue
		}
		outside, refused := errors.AsType[*protocol.Error](err)
		if refused && outside.Code == protocol.OffsetOutOfRange && outside.From > r.from {
			r.from = outside.From // retention has removed the start of the range
			return k.read(ctx, cl, topic, r)
		}
		if err != nil {
			return err
		}
		k.count(record)
		if k.overflowed() {
			break
		}
	}
	return ctx.Err()
}

// count notes one message.
func (k *keyCounter) count(r *client.Record) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.messages++
	k.size += uint64(len(r.Key) + len(r.Headers) + len(r.Value))
	k.oldest = min(cmp.Or(k.oldest, r.Timestamp), r.Timestamp)
	k.newest = max(k.newest, r.Timestamp)
	if r.Key == nil {
		k.keyless++
		return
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
	tally.messages++
	if r.Timestamp >= tally.latest {
		tally.latest, tally.partition = r.Timestamp, r.Partition
	}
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

func (k *keyCounter) result(limit int) KeySample {
	s := KeySample{Keys: []KeyCount{}, Messages: k.messages, WithoutKey: k.keyless, Distinct: len(k.keys)}
	if s.Messages > 0 {
		s.From, s.To = recordjson.RFC3339(k.oldest), recordjson.RFC3339(k.newest)
	}
	slices.SortFunc(k.keys, func(a, b keyTally) int {
		return cmp.Or(cmp.Compare(b.messages, a.messages), bytes.Compare(a.start, b.start))
	})
	for _, t := range k.keys[:min(limit, len(k.keys))] {
		count := KeyCount{Bytes: t.start, Truncated: t.truncated, Partition: t.partition}
		count.Messages, count.Share = t.messages, float64(t.messages)/float64(k.messages)
		if utf8.Valid(t.start) {
			count.Key = new(string(t.start))
		} else {
			count.KeyBase64 = base64.StdEncoding.EncodeToString(t.start)
		}
		s.Keys = append(s.Keys, count)
	}
	return s
}

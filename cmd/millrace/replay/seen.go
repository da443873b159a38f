package replay

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
)

// header records a copy's origin as topic/partition@offset. If it is repeated, the last one counts.
const header = "x-replayed-from"

// maxSeen limits the offsets tracked per partition, at one bit each.
const maxSeen = 8 << 30 // 1 GiB

// seenBlock is how many bits are allocated at a time.
const seenBlock = 1 << 18

// maxKeys limits the keys of a compacted destination that a replay tracks, at about 32 bytes each.
const maxKeys = 32 << 20 // 1 GiB

// keyDigest stands for a key of any length.
type keyDigest [16]byte

func digestOf(key []byte) keyDigest {
	sum := sha256.Sum256(key)
	return keyDigest(sum[:len(keyDigest{})])
}

// seen is the set of offsets in [from, to) that were already copied.
type seen struct {
	from, to uint64
	blocks   map[uint64]*[seenBlock / 64]uint64
	found    bool // a copy of any offset, also outside the range

	// newest has the highest copied offset of each key, if the destination is compacted. Earlier copies may be gone, and
	// must not be made again.
	newest map[keyDigest]uint64
}

// add records that the destination has a copy of the source offset, and returns false if one was recorded before, which
// means a duplicate. An offset outside the range being replayed gets no bit. The bits are allocated in blocks on demand,
// so a long range with few copies takes little memory.
func (s *seen) add(offset uint64) bool {
	s.found = true
	if offset < s.from || offset >= s.to {
		return true
	}
	i := offset - s.from
	b := s.blocks[i/seenBlock]
	if b == nil {
		if s.blocks == nil {
			s.blocks = map[uint64]*[seenBlock / 64]uint64{}
		}
		b = new([seenBlock / 64]uint64)
		s.blocks[i/seenBlock] = b
	}
	word, bit := i%seenBlock/64, uint64(1)<<(i%64)
	fresh := b[word]&bit == 0
	b[word] |= bit
	return fresh
}

// any reports whether a copy was found, in the range or outside it.
func (s *seen) any() bool { return s != nil && s.found }

// covers reports whether the destination has a copy of the source's record, or of a later one that replaces it.
func (s *seen) covers(r *protocol.Record) bool {
	if s == nil || len(s.newest) == 0 || r.Key == nil {
		return s.has(r.Offset)
	}
	newest, isCopied := s.newest[digestOf(r.Key)]
	return isCopied && r.Offset <= newest
}

// addKey records the key of a copy in a compacted destination, and reports whether it is a new one.
func (s *seen) addKey(key []byte, offset uint64) (isNew bool) {
	if s.newest == nil {
		s.newest = map[keyDigest]uint64{}
	}
	digest := digestOf(key)
	newest, isKnown := s.newest[digest]
	s.newest[digest] = max(newest, offset)
	return !isKnown
}

func (s *seen) has(offset uint64) bool {
	if s == nil || offset < s.from || offset >= s.to {
		return false
	}
	i := offset - s.from
	b := s.blocks[i/seenBlock]
	return b != nil && b[i%seenBlock/64]&(1<<(i%64)) != 0
}

// lookBack reads the whole destination topic into, and marks in each range of parts the source
// offsets that already have a copy, as named by the copies' header. A second copy of an offset is counted as doubled.
// Copies that are older than the range's first message come from an earlier topic of the same name, and are ignored.
// It also reports whether the destination is compacted, and may have had messages other than copies of the source.
//
// Errors: those of the client; a range with more than maxSeen offsets; copies of more than maxKeys keys.
func lookBack(ctx context.Context, c *cli.Call, cl *client.Client, topic, into string, parts []*offsetRange) (mayBeReplaced bool, err error) {
	byNumber := map[uint32]*offsetRange{}
	for _, s := range parts {
		if s.To-s.From > maxSeen {
			return false, fmt.Errorf("partition %d: a replay can track at most %d offsets, but there are %d: choose a shorter range", s.Partition, int64(maxSeen), s.To-s.From)
		}
		s.seen = &seen{from: s.From, to: s.To}
		byNumber[s.Partition] = s
	}
	info, err := cl.DescribeTopic(ctx, into)
	if errors.Is(err, protocol.UnknownTopic) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	var total int64
	for i := range info.Partitions {
		total += int64(info.Partitions[i].End - info.Partitions[i].Start)
	}
	p := c.StartProgress("scanning the target", "records", total)
	defer p.Finish()
	compacted, keys := compacts(info.Settings), 0
	hasOthers := false
	readTo := make(map[uint32]uint64) // by partition of the destination
	for r, err := range cl.Read(ctx, into, client.Until(protocol.End), client.SkipCorrupt(), client.ReuseBuffers()) {
		if _, damaged := errors.AsType[*client.CorruptError](err); damaged {
			continue // the messages in that range are copied again
		}
		if err != nil {
			return false, err
		}
		p.Add(int64(r.Span))
		readTo[r.Partition] = r.Offset + uint64(r.Span)
		a, ok := origin(r.Headers)
		s := byNumber[a.Partition]
		if isCopy := ok && a.Topic == topic && (s == nil || r.Timestamp >= s.since); !isCopy {
			hasOthers = true
			continue
		}
		if s == nil { // its partition is not being replayed
			continue
		}
		if !s.seen.add(a.Offset) {
			s.Doubled++
		}
		if compacted && s.seen.addKey(r.Key, a.Offset) {
			keys++
		}
		if keys > maxKeys {
			return false, fmt.Errorf("a replay can track at most %d keys of a compacted topic: copy fewer partitions at a time with --partition", maxKeys)
		}
	}
	// A tombstone disappears in the end, together with the copy that it has deleted. Only a gap remains of it.
	for n, partition := range info.Partitions {
		hasOthers = hasOthers || readTo[uint32(n)] < partition.End
	}
	return compacted && hasOthers, nil
}

// origin is where a message was copied from.
func origin(h protocol.Headers) (a protocol.Address, ok bool) {
	for name, value, rest, more := h.Next(); more; name, value, rest, more = rest.Next() {
		if string(name) == header {
			parsed, err := protocol.ParseAddress(string(value))
			a, ok = parsed, err == nil
		}
	}
	return a, ok
}

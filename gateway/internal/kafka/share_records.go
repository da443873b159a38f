package kafka

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/pierrec/lz4/v4"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

// An acquisition collects the records for one ShareFetch response (see share_acquire.go). A grant is a range of records
// that the broker has leased to the member.

// acquired is a partition's part of a ShareFetch response.
type acquired struct {
	batches []acquiredBatch
	asked   time.Time // when the first was requested; no lock began earlier
	err     error     // of records that cannot be read
}

// acquiredBatch is the records of one lease in one frame.
type acquiredBatch struct {
	base, end uint64
	attempt   uint16
	from, to  int // its bytes in acquisition.out
}

// take adds the leased records of one delivery to the response, and returns the leases (grants) that it could not use,
// which the caller gives back to the queue. It also updates the topic's average record size, from which later requests
// are sized.
//
// A delivery without frames was dropped for lack of memory, so its partition goes first in a later response. A record
// that must be delivered alone is taken only into an empty response, and completes it.
func (a *acquisition) take(p *sharePartition, d *native.Delivery) (surplus []protocol.Grant) {
	grants, records := d.Grants, 0
	for _, g := range grants {
		records += int(g.Records)
	}
	a.undelivered[p] -= records
	if d.Frames == nil {
		a.starved = true
		a.passOver(p)
		p.topic.recordSize = max(p.topic.recordSize, d.Size/max(records, 1))
		return grants
	}
	// The answer came late: its record must be alone, and the response already has others.
	if p.askedAlone() && a.taken > 0 {
		return grants
	}
	if a.results[p] == nil {
		a.results[p] = &acquired{asked: p.asked}
	}
	// Remember the counts before the delivery, to measure its records. unread follows the frames that are not converted
	// yet.
	room, taken := a.bytesLeft, a.taken
	unread := d.Frames
	err := d.EachFrame(func(f protocol.Frame) (more bool, err error) {
		// Other frames are control records, which clients never see.
		if f.Opcode() == 0 {
			grants, err = a.takeFrame(p, f, grants)
		}
		if err == nil {
			unread = unread[len(f):]
		}
		return len(grants) > 0 && a.recordsLeft > 0, err
	})
	if a.taken > taken {
		p.topic.recordSize = 1 + (room-a.bytesLeft)/(a.taken-taken)
	}
	if a.taken > taken && p.askedAlone() {
		a.alone, a.recordsLeft = true, 0
	}
	// A frame is damaged. Its records would come back at once if they were released, so only the grants behind it are
	// returned. Its own leases expire, which counts as a delivery.
	if err != nil {
		a.results[p].err = refuse(kerr.CorruptMessage, "%v", err)
		a.conn.warn("cannot serve a ShareFetch", "topic", p.topic.name, err)
		return grantsBehind(unread, grants)
	}
	return grants
}

// grantsBehind is used when the first of frames is damaged. It returns the parts of the leases that lie after that
// frame, which can safely go back to the queue. The damaged records stay leased until they expire, so that they use up
// an attempt instead of returning at once. The frame's header may be wrong too, so at least one record is always left
// out.
func grantsBehind(frames []byte, grants []protocol.Grant) (behind []protocol.Grant) {
	if len(frames) < protocol.HeaderSize {
		return nil
	}
	_, end := protocol.Frame(frames).Span()
	for _, g := range grants {
		if base := max(g.Base, end, grants[0].Base+1); base < g.End() {
			g.Base, g.Records = base, uint32(g.End()-base)
			behind = append(behind, g)
		}
	}
	return behind
}

// takeFrame converts the granted records of a frame, one batch for each grant, and returns the grants that remain. It
// ends the response when a batch does not fit, or would repeat an offset.
func (a *acquisition) takeFrame(p *sharePartition, f protocol.Frame, grants []protocol.Grant) (_ []protocol.Grant, err error) {
	// Records that were stored compressed are compressed again for the client.
	compressed := storedCompressed(f)
	// Decompress the frame once, for all of its grants.
	if f.Compressed() {
		plain := newBuffer(f.DecompressedSize())
		defer plain.free()
		if f, err = protocol.AppendDecompressedWith(plain.bytes, f, lz4.UncompressBlock); err != nil {
			return grants, err
		}
	}
	_, frameEnd := f.Span()
	for len(grants) > 0 && grants[0].Base < frameEnd && a.recordsLeft > 0 {
		g := &grants[0]
		end := min(g.End(), frameEnd, g.Base+uint64(a.recordsLeft))
		if a.has(p, g.Base, end) || a.makeRoom(len(f)) != nil {
			a.recordsLeft = 0
			break
		}
		from := len(a.out.bytes)
		longer, err := appendRange(a.out.bytes, f, g.Base, end)
		if err != nil {
			return grants, err
		}
		if compressed && len(longer) > from {
			longer = longer[:from+compressBatch(longer[from:], a.conn.codec)]
		}
		// Only the first batch may exceed the response's size. This partition goes first in a later response.
		if a.taken > 0 && len(longer)-from > a.bytesLeft {
			a.passOver(p)
			a.recordsLeft = 0
			break
		}
		a.out.bytes = longer
		a.add(p, g.Lease, acquiredBatch{g.Base, end, g.Attempt, from, len(longer)})
		// Shorten the grant by the records that were taken, and drop it when it is used up.
		g.Base, g.Records = end, uint32(g.End()-end)
		if g.Records == 0 {
			grants = grants[1:]
		}
	}
	return grants, nil
}

// has reports whether the response has some of the offsets already, under a lease that has ended since.
func (a *acquisition) has(p *sharePartition, base, end uint64) bool {
	return slices.ContainsFunc(p.locks.overlapping(base, end), func(r lockedRange) bool { return r.request == a.requests })
}

// makeRoom makes sure that the response's buffer can take the Kafka batch converted from a frame of n bytes, with a
// margin because a batch can be larger than its frame. It may wait for memory.
func (a *acquisition) makeRoom(n int) (err error) {
	n += n/16 + frameOverhead
	if a.out == nil {
		a.out, err = a.request.borrow(a.request.ctx, n)
	} else {
		a.out, err = a.request.grow(a.request.ctx, a.out, n)
	}
	return err
}

// add counts a batch that was appended to the response, and records its lock.
func (a *acquisition) add(p *sharePartition, lease uint64, b acquiredBatch) {
	p.addLock(lockedRange{b.base, b.end, lease, a.requests, time.Since(a.began)})
	a.results[p].batches = append(a.results[p].batches, b)
	p.passedOver = 0
	a.retries = a.retries || b.attempt > 1
	a.taken += int(b.end - b.base)
	a.recordsLeft -= int(b.end - b.base)
	a.bytesLeft -= b.to - b.from
}

// dropEnded removes from the response the records whose lock duration has already passed, because the broker answered
// late or the response has waited. Another member may hold them by now. They are also given back to the queue, so that
// a record whose lease does still last loses no attempt.
func (a *acquisition) dropEnded() {
	for p, got := range a.results {
		if time.Since(got.asked) < p.topic.lock {
			continue
		}
		var grants []protocol.Grant
		for _, b := range got.batches {
			for _, r := range p.locks.overlapping(b.base, b.end) {
				grants = append(grants, protocol.Grant{Lease: r.lease, Base: r.base, Records: uint32(r.end - r.base)})
			}
			p.locks.remove(b.base, b.end, func(uint64) bool { return true })
		}
		got.batches = nil
		if p.sub != nil {
			p.giveBack(grants)
		}
	}
}

// fill puts a partition's batches into the response, and lists the offset ranges that the client has acquired, with
// their delivery counts. Clients need ascending offsets, which priorities and retries do not follow, so the batches are
// sorted. They are copied only if they do not already lie in that order in the buffer.
func (a *acquisition) fill(res *kmsg.ShareFetchResponseTopicPartition, batches []acquiredBatch) {
	slices.SortFunc(batches, func(x, y acquiredBatch) int { return cmp.Compare(x.base, y.base) })
	size, inPlace := 0, true
	for i, b := range batches {
		inPlace = inPlace && b.from == batches[0].from+size
		size += b.to - b.from
		if i > 0 && batches[i-1].end == b.base && batches[i-1].attempt == b.attempt {
			res.AcquiredRecords[len(res.AcquiredRecords)-1].LastOffset = int64(b.end - 1)
			continue
		}
		res.AcquiredRecords = append(res.AcquiredRecords, kmsg.ShareFetchResponseTopicPartitionAcquiredRecord{
			FirstOffset: int64(b.base), LastOffset: int64(b.end - 1), DeliveryCount: int16(min(b.attempt, math.MaxInt16))})
	}
	a.request.count(len(batches) * 2 * encodedItemSize)
	a.request.responseSize += size + len(res.AcquiredRecords)*encodedItemSize
	if inPlace {
		res.Records = a.out.bytes[batches[0].from:][:size]
		return
	}
	a.request.count(size)
	res.Records = make([]byte, 0, size)
	for _, b := range batches {
		res.Records = append(res.Records, a.out.bytes[b.from:b.to]...)
	}
}

package lease

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

// Receipt identifies one leased message. It holds everything that a settle needs, so no node keeps state for it.
//
// It grants nothing: settling needs the right to read the queue. The consumer number is random, so a receipt cannot
// be derived from the lease ids that peek and trace show.
type Receipt struct {
	Partition uint32
	Consumer  uint64
	Lease     uint64
	Offset    uint64
	Origin    Origin // zero unless the receive asked for LateAcks
}

// Origin identifies the log and the queue of a message. Once a lease has ended, only the offset names its message, and
// the same offset names another one after the topic or the queue was recreated.
type Origin struct{ Topic, Generation, Epoch uint32 }

// The lengths of a receipt in bytes, with its checksum.
const (
	plainReceipt = 32
	lateReceipt  = plainReceipt + 12
)

var receiptEncoding = base64.RawURLEncoding.Strict()

// checksum binds a receipt to its queue and detects copying errors.
func (q Queue) checksum(fields []byte) uint32 {
	// The input of package crc32 moves to the heap. With one copy of it, the callers' buffers stay on their stacks.
	text := make([]byte, 0, len(q.Topic)+len("/")+len(q.Name)+len(fields))
	text = append(append(append(text, q.Topic...), '/'), q.Name...)
	return crc32.ChecksumIEEE(append(text, fields...))
}

// Encode returns the receipt as text.
func (r Receipt) Encode(q Queue) string {
	b := binary.BigEndian.AppendUint32(make([]byte, 0, lateReceipt), r.Partition)
	for _, n := range [...]uint64{r.Consumer, r.Lease, r.Offset} {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	if r.Origin != (Origin{}) {
		for _, n := range [...]uint32{r.Origin.Topic, r.Origin.Generation, r.Origin.Epoch} {
			b = binary.BigEndian.AppendUint32(b, n)
		}
	}
	b = binary.BigEndian.AppendUint32(b, q.checksum(b))
	return string(receiptEncoding.AppendEncode(make([]byte, 0, 2*lateReceipt), b))
}

// DecodeReceipt is the reverse of Encode. ok is false if text is no receipt of q.
func DecodeReceipt(q Queue, text string) (r Receipt, ok bool) {
	b, err := receiptEncoding.AppendDecode(make([]byte, 0, lateReceipt), []byte(text))
	u32, u64 := binary.BigEndian.Uint32, binary.BigEndian.Uint64
	if n := len(b); err != nil || n != plainReceipt && n != lateReceipt || u32(b[n-4:]) != q.checksum(b[:n-4]) {
		return r, false
	}
	r = Receipt{Partition: u32(b), Consumer: u64(b[4:]), Lease: u64(b[12:]), Offset: u64(b[20:])}
	if len(b) == lateReceipt {
		r.Origin = Origin{u32(b[28:]), u32(b[32:]), u32(b[36:])}
	}
	return r, true
}

// span is consecutive messages of one lease, from the receipt's offset on. One item of a SETTLE covers them all.
type span struct {
	Receipt
	records uint32
	holder  string               // names a lease that the settlement creates
	how     *protocol.SettleItem // its verb, delay and reason
}

// spans omits the origins, so that only the leases count.
func spans(receipts []Receipt) []span {
	list := make([]span, len(receipts))
	for i, r := range receipts {
		r.Origin = Origin{}
		list[i] = span{Receipt: r, records: 1}
	}
	return list
}

// Settle applies the verb, delay and reason of how to the message of each receipt, and returns their errors.
func Settle(ctx context.Context, s *native.Session, q Queue, receipts []Receipt, how protocol.SettleItem) []error {
	return settle(ctx, s, q, spans(receipts), how)
}

// SettleEach is Settle with a verb, delay and reason for each receipt. If all requests can be sent, it calls meanwhile
// once before it waits for their commits, perhaps on another goroutine.
func SettleEach(ctx context.Context, s *native.Session, q Queue, receipts []Receipt, how []protocol.SettleItem, meanwhile func()) []error {
	list := spans(receipts)
	for i := range list {
		list[i].how = &how[i]
	}
	return settleSpans(ctx, s, q, list, meanwhile)
}

func settle(ctx context.Context, s *native.Session, q Queue, list []span, how protocol.SettleItem) []error {
	for i := range list {
		list[i].how = &how
	}
	return settleSpans(ctx, s, q, list, func() {})
}

func settleSpans(ctx context.Context, s *native.Session, q Queue, list []span, meanwhile func()) []error {
	longest := 0
	for i := range list {
		longest = max(longest, len(list[i].how.Reason))
	}
	var groups [][]int // indexes with the same partition, consumer and origin, as many as fit one request
	open := map[Receipt]int{}
	fit := min(protocol.MaxSettleItems, (protocol.MaxControlFrame-1024)/(32+longest))
	for i, one := range list {
		key := Receipt{Partition: one.Partition, Consumer: one.Consumer, Origin: one.Origin}
		g, ok := open[key]
		if !ok || len(groups[g]) == fit {
			g, open[key], groups = len(groups), len(groups), append(groups, nil)
		}
		groups[g] = append(groups[g], i)
	}
	errs := make([]error, len(list))
	var sent atomic.Int64
	countSent := func() {
		if sent.Add(1) == int64(len(groups)) {
			meanwhile()
		}
	}
	native.InParallel(len(groups), 1, func(g int) { settleGroup(ctx, s, q, list, groups[g], errs, sync.OnceFunc(countSent)) })
	return errs
}

// settleGroup settles the spans at the indexes in group, and sets their errors. It calls sent after each SETTLE.
//
// It repeats a SETTLE whose outcome is unknown, which is safe because it names its leases. If the repeat fails, the
// outcome stays unknown: the first try may be what ended a lease.
func settleGroup(ctx context.Context, s *native.Session, q Queue, list []span, group []int, errs []error, sent func()) {
	var unknown error
	left := group
	err := native.Repeat(ctx, func() error {
		items := make([]protocol.SettleItem, len(left))
		for n, i := range left {
			items[n] = *list[i].how
			items[n].Lease, items[n].Base, items[n].Records = list[i].Lease, list[i].Offset, list[i].records
		}
		var reply protocol.SettleReply
		err := settleAs(ctx, s, q, list[left[0]], items, &reply, sent)
		if errors.Is(err, protocol.UnknownOutcome) {
			unknown = err
			return native.ErrLinkClosed
		}
		if err != nil {
			return err
		}
		var again []int
		for _, refused := range reply.Refused {
			if i, why := left[refused.Item], error(refused.Err()); native.Transient(why) { // a former leader cannot judge a lease
				again, err = append(again, i), why
			} else {
				errs[i] = why
			}
		}
		left = again
		return err
	})
	for _, i := range left {
		errs[i] = err
	}
	for _, i := range group {
		if errs[i] != nil && (list[i].how.Verb != protocol.SettleExtend || !errors.Is(errs[i], protocol.LeaseLost)) {
			errs[i] = cmp.Or(unknown, errs[i])
		}
	}
}

// ErrOtherLog means that a lease has ended, and that the receipt's offset may name another message now.
var ErrOtherLog = fmt.Errorf("%w: the receipt is from an earlier queue or log", protocol.LeaseLost)

// currentLog is the Origin of an offset that was looked up a moment ago. No subscription has generation 0.
var currentLog = Origin{Topic: 1}

// SettleLate is Settle for the receipts of a receive with LateAcks. If a lease has ended, it settles the message as
// protocol.AnyLease describes, with holder as the worker's name.
//
// Errors: those of Settle; ErrOtherLog.
func SettleLate(ctx context.Context, s *native.Session, q Queue, receipts []Receipt, how protocol.SettleItem, holder string) []error {
	errs := Settle(ctx, s, q, receipts, how)
	var late []span
	var indexes []int
	for i, r := range receipts {
		ended := errors.Is(errs[i], protocol.LeaseLost)
		switch {
		case r.Origin == Origin{}:
			if ended {
				errs[i] = ErrOtherLog
			}
		case ended, how.Verb == protocol.SettleAck && errors.Is(errs[i], protocol.UnknownOutcome):
			r.Lease = protocol.AnyLease
			late, indexes = append(late, span{Receipt: r, records: 1, holder: holder}), append(indexes, i)
		}
	}
	if len(late) > 0 {
		how.Reason = cmp.Or(how.Reason, "with an expired receipt")
		for n, err := range settle(ctx, s, q, late, how) {
			errs[indexes[n]] = err
		}
	}
	return errs
}

// AckAt acks a message that the caller has not received, as protocol.AnyLease describes.
func AckAt(ctx context.Context, s *native.Session, q Queue, partition uint32, offset uint64) error {
	r := Receipt{Partition: partition, Consumer: newConsumer(), Lease: protocol.AnyLease, Offset: offset, Origin: currentLog}
	return settle(ctx, s, q, []span{{Receipt: r, records: 1}}, protocol.SettleItem{Verb: protocol.SettleAck})[0]
}

// settleAs subscribes as the receipt's consumer, without credit, for one SETTLE. It asks for late acks if the receipt
// has an origin, which the partition must still have.
func settleAs(ctx context.Context, s *native.Session, q Queue, as span, items []protocol.SettleItem, reply *protocol.SettleReply, sent func()) error {
	m := protocol.PoolSubscribe{QueueSubscribe: protocol.QueueSubscribe{Consumer: as.Consumer, Holder: as.holder}}
	if as.Origin == (Origin{}) {
		return withEitherKind(q, &m.QueueSubscribe, func() error {
			return s.Settle(ctx, q.Topic, as.Partition, m.QueueSubscribe, items, reply, sent)
		})
	}
	m.Flags = protocol.QueueLateAcks
	sub, subscribeReply, err := subscribeDetached(ctx, s, q, as.Partition, native.NewInbox(), protocol.OpQueueSubscribe, m)
	defer native.Unsubscribe(sub)
	if err != nil {
		return err
	}
	namesLog := as.Origin != currentLog
	if namesLog && originOf(sub, subscribeReply) != as.Origin {
		return ErrOtherLog
	}
	return sub.Settle(ctx, items, reply, sent)
}

// originOf reads the response to a subscription with protocol.QueueLateAcks.
func originOf(sub *native.Subscription, reply protocol.QueueSubscribeReply) Origin {
	return Origin{sub.Items, reply.Generation, reply.Epoch}
}

// subscribeDetached subscribes to one partition of a queue, with QUEUE_SUBSCRIBE or POOL_SUBSCRIBE. The leases of a
// detached consumer outlast its subscription.
func subscribeDetached(ctx context.Context, s *native.Session, q Queue, partition uint32, in *native.Inbox, op protocol.Opcode, m protocol.PoolSubscribe) (sub *native.Subscription, reply protocol.QueueSubscribeReply, err error) {
	build := func(id uint32) native.Message {
		m.Subscription = id
		if op == protocol.OpPoolSubscribe {
			return &m
		}
		return &m.QueueSubscribe
	}
	var payload []byte
	err = withEitherKind(q, &m.QueueSubscribe, func() (err error) {
		sub, payload, err = s.Subscribe(ctx, q.Topic, partition, in, int(partition), op, build)
		return err
	})
	if err == nil {
		err = reply.Decode(payload)
	}
	return sub, reply, err
}

// withEitherKind makes m name an existing queue for a detached consumer, and calls subscribe until the kind is right.
func withEitherKind(q Queue, m *protocol.QueueSubscribe, subscribe func() error) (err error) {
	m.Flags, m.Spec.Name = m.Flags|protocol.QueueNoCreate|protocol.QueueDetached, q.Name
	for _, m.Spec.Kind = range []protocol.SubscriptionKind{protocol.KindGroup, protocol.KindSubscriber} {
		if err = subscribe(); !errors.Is(err, protocol.Exists) { // which means the other kind
			break
		}
	}
	return err
}

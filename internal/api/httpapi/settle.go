package httpapi

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	maxVisibility = 12 * time.Hour
	maxNackDelay  = 49 * 24 * time.Hour // what 32 bits of milliseconds hold
)

// receipt identifies one leased message. It holds everything that a settle needs, so no node keeps state for it.
//
// It grants nothing: settling needs the right to read the queue. The consumer number is random, so a receipt cannot
// be derived from the lease ids that peek and trace show.
type receipt struct {
	partition uint32
	consumer  uint64
	lease     uint64
	offset    uint64
}

// receiptCheck binds a receipt to its queue and detects copying errors.
func receiptCheck(q *queuePath, fields []byte) uint32 {
	return crc32.Update(crc32.ChecksumIEEE([]byte(q.Topic+"/"+q.Queue)), crc32.IEEETable, fields)
}

func (r receipt) encode(q *queuePath) string {
	b := binary.BigEndian.AppendUint32(make([]byte, 0, 32), r.partition)
	for _, n := range [...]uint64{r.consumer, r.lease, r.offset} {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return base64.RawURLEncoding.EncodeToString(binary.BigEndian.AppendUint32(b, receiptCheck(q, b)))
}

func decodeReceipt(q *queuePath, text string) (r receipt, ok bool) {
	b, err := base64.RawURLEncoding.Strict().DecodeString(text)
	if err != nil || len(b) != 32 || binary.BigEndian.Uint32(b[28:]) != receiptCheck(q, b[:28]) {
		return r, false
	}
	return receipt{binary.BigEndian.Uint32(b), binary.BigEndian.Uint64(b[4:]), binary.BigEndian.Uint64(b[12:]), binary.BigEndian.Uint64(b[20:])}, true
}

// settlement is consecutive messages of one lease, from the receipt's offset on.
type settlement struct {
	receipt
	records uint32
}

func settlements(receipts []receipt) []settlement {
	list := make([]settlement, len(receipts))
	for i, r := range receipts {
		list[i] = settlement{r, 1}
	}
	return list
}

// settle applies the verb, delay and reason of how to each settlement and returns their errors.
func settle(ctx context.Context, s *session, q *queuePath, list []settlement, how protocol.SettleItem) []error {
	var groups [][]int // indexes with the same partition and consumer, as many as fit one request
	open := map[receipt]int{}
	fit := min(protocol.MaxSettleItems, (protocol.MaxControlFrame-1024)/(32+len(how.Reason)))
	for i, one := range list {
		key := receipt{partition: one.partition, consumer: one.consumer}
		g, ok := open[key]
		if !ok || len(groups[g]) == fit {
			g, open[key], groups = len(groups), len(groups), append(groups, nil)
		}
		groups[g] = append(groups[g], i)
	}
	errs := make([]error, len(list))
	native.InParallel(len(groups), 1, func(g int) {
		items := make([]protocol.SettleItem, len(groups[g]))
		for n, i := range groups[g] {
			items[n] = how
			items[n].Lease, items[n].Base, items[n].Records = list[i].lease, list[i].offset, list[i].records
		}
		var reply protocol.SettleReply
		err := native.Repeat(ctx, func() error { return settleItems(ctx, s, q, list[groups[g][0]].receipt, items, &reply) })
		for _, i := range groups[g] {
			errs[i] = err
		}
		for _, refused := range reply.Refused {
			errs[groups[g][refused.Item]] = refused.Err()
		}
	})
	return errs
}

// settleItems subscribes as the receipt's consumer, without credit, for one SETTLE.
func settleItems(ctx context.Context, s *session, q *queuePath, as receipt, items []protocol.SettleItem, reply *protocol.SettleReply) error {
	sub, _, err := joinQueue(ctx, s, q.Topic, as.partition, native.NewInbox(), 0, protocol.QueueSubscribe{Consumer: as.consumer, Spec: protocol.SubscriptionSpec{Name: q.Queue}})
	defer native.UnsubscribeAll([]*native.Subscription{sub})
	if err != nil {
		return err
	}
	return sub.Settle(ctx, items, reply)
}

type settleInput struct {
	queuePath
	Receipts []string `json:"receipts" required:"yes" range:"1-1000"`
}

type reasonInput struct {
	settleInput
	Reason string `json:"reason" long:"yes" doc:"Shown in traces and dead letters; cut to 1,024 bytes."`
}

type nackInput struct {
	reasonInput
	Delay *duration `json:"delay" doc:"Until the next delivery. Default: the queue's backoff."`
}

type extendInput struct {
	settleInput
	Visibility duration `json:"visibility" doc:"The new length of the lease from now, at most 12h. Default: the queue's setting."`
}

type settled struct {
	Count   int      `json:"count" doc:"Receipts that took effect."`
	Failed  int      `json:"failed,omitzero"`
	Results []result `json:"results" doc:"One for each receipt, in order."`
}

func (s settled) failures() int { return s.Failed }

func ack(x *exchange, s *session, in *settleInput) (settled, error) {
	return in.apply(x, s, protocol.SettleItem{Verb: protocol.SettleAck})
}

func release(x *exchange, s *session, in *settleInput) (settled, error) {
	return in.apply(x, s, protocol.SettleItem{Verb: protocol.SettleRelease})
}

func dead(x *exchange, s *session, in *reasonInput) (settled, error) {
	return in.apply(x, s, protocol.SettleItem{Verb: protocol.SettleDead, Reason: in.reason()})
}

func nack(x *exchange, s *session, in *nackInput) (settled, error) {
	how := protocol.SettleItem{Verb: protocol.SettleNack, Millis: protocol.BackoffMillis, Reason: in.reason()}
	if in.Delay != nil {
		if err := in.Delay.atMost("delay", maxNackDelay); err != nil {
			return settled{}, err
		}
		how.Millis = in.Delay.millis()
	}
	return in.apply(x, s, how)
}

func extend(x *exchange, s *session, in *extendInput) (settled, error) {
	if err := in.Visibility.atMost("visibility", maxVisibility); err != nil {
		return settled{}, err
	}
	return in.apply(x, s, protocol.SettleItem{Verb: protocol.SettleExtend, Millis: in.Visibility.millis()})
}

// reason is cut rather than refused: a worker that reports a long stack trace still fails its message.
func (in *reasonInput) reason() string {
	n := min(len(in.Reason), protocol.MaxReason)
	for n < len(in.Reason) && !utf8.RuneStart(in.Reason[n]) {
		n--
	}
	return in.Reason[:n]
}

func (in *settleInput) apply(x *exchange, s *session, how protocol.SettleItem) (settled, error) {
	if err := cmp.Or(protocol.ValidTopic(in.Topic), protocol.ValidGroup(in.Queue)); err != nil {
		return settled{}, err
	}
	receipts := make([]receipt, len(in.Receipts))
	for i, text := range in.Receipts {
		var ok bool
		if receipts[i], ok = decodeReceipt(&in.queuePath, text); !ok {
			return settled{}, badRequest("receipt %d, %.60q, is not from queue %q of topic %s; nothing was settled", i+1, text, in.Queue, in.Topic)
		}
	}
	ctx, cancel := context.WithTimeout(x.r.Context(), requestTimeout)
	defer cancel()
	errs := settle(ctx, s, &in.queuePath, settlements(receipts), how)
	out := settled{Results: make([]result, len(errs))}
	for i, err := range errs {
		if out.Results[i].OK = err == nil; err != nil {
			out.Results[i], out.Failed = failure(problemOf(err)), out.Failed+1
		}
		out.Results[i].Partition, out.Results[i].Offset = &receipts[i].partition, &receipts[i].offset
	}
	if out.Count = len(errs) - out.Failed; out.Count == 0 {
		unknown := slices.IndexFunc(errs, func(err error) bool { return errors.Is(err, protocol.UnknownOutcome) })
		all := problemOf(errs[max(0, unknown)])
		all.Results = out.Results
		return out, all
	}
	return out, nil
}

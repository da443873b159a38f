package httpapi

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/api/lease"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	maxVisibility = 12 * time.Hour
	maxNackDelay  = 49 * 24 * time.Hour // what 32 bits of milliseconds hold
)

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

type ackInput struct {
	settleInput
	Result string `json:"result" long:"yes" doc:"Text that the status of each of these jobs returns, at most 1,000 bytes. With a longer one, nothing is acked."`
}

type snoozeInput struct {
	reasonInput
	Delay *duration `json:"delay" required:"yes" doc:"Until the next delivery, at most 49d."`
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

func ack(x *exchange, s *session, in *ackInput) (settled, error) {
	reason, err := protocol.ResultReason(in.Result)
	if err != nil {
		return settled{}, err
	}
	return in.apply(x, s, protocol.SettleItem{Verb: protocol.SettleAck, Reason: reason})
}

func snooze(x *exchange, s *session, in *snoozeInput) (settled, error) {
	if err := in.Delay.atMost("delay", maxNackDelay); err != nil {
		return settled{}, err
	}
	return in.apply(x, s, protocol.SettleItem{Verb: protocol.SettleSnooze, Millis: in.Delay.millis(), Reason: in.reason()})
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
	receipts := make([]lease.Receipt, len(in.Receipts))
	for i, text := range in.Receipts {
		var ok bool
		if receipts[i], ok = lease.DecodeReceipt(in.name(), text); !ok {
			return settled{}, badRequest("receipt %d, %.60q, is not from queue %q of topic %s; nothing was settled", i+1, text, in.Queue, in.Topic)
		}
	}
	ctx, cancel := context.WithTimeout(x.r.Context(), requestTimeout)
	defer cancel()
	errs := lease.Settle(ctx, s, in.name(), receipts, how)
	out := settled{Results: make([]result, len(errs))}
	for i, err := range errs {
		out.Results[i].OK = err == nil
		if err != nil {
			out.Results[i], out.Failed = failure(problemOf(err)), out.Failed+1
		}
		out.Results[i].Partition, out.Results[i].Offset = &receipts[i].Partition, &receipts[i].Offset
	}
	if out.Count = len(errs) - out.Failed; out.Count == 0 {
		unknown := slices.IndexFunc(errs, func(err error) bool { return errors.Is(err, protocol.UnknownOutcome) })
		all := problemOf(errs[max(0, unknown)])
		all.Results = out.Results
		return out, all
	}
	return out, nil
}

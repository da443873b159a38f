// Package leadercall is how one node calls a leader: the encoding, the one retry loop, and what a failure means.
//
// NOT_LEADER and NO_QUORUM mean that a request had no effect, and UNKNOWN_OUTCOME that it may have had one. Any other
// error is the leader's answer, and is not retried.
package leadercall

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
)

// Pause separates attempts while the leader table names a node that does not lead.
const Pause = 20 * time.Millisecond

// Repeat says whether a request is safe to repeat after it may have taken effect.
type Repeat uint8

// The values of Repeat.
const (
	Once       Repeat = iota // a write that must not be repeated
	Repeatable               // a write that may be repeated
	ReadOnly                 // may be repeated, and has no effect that its caller must know of
)

// NotSent reports whether an attempt had no effect because it did not reach a leader.
func NotSent(err error) bool {
	return errors.Is(err, protocol.NotLeader) || errors.Is(err, protocol.NoQuorum)
}

// Unanswered reports whether an attempt was not sent or has an unknown outcome.
func Unanswered(err error) bool { return NotSent(err) || errors.Is(err, protocol.UnknownOutcome) }

// Interrupted prepares the error of a call to another node for a client. An error without a code, such as a timeout of
// the context, did not come from that node, which may have executed the request. It therefore becomes UNKNOWN_OUTCOME,
// with who naming the node. Other errors are returned unchanged.
func Interrupted(who string, err error) error {
	if _, coded := errors.AsType[*protocol.Error](err); err == nil || coded {
		return err
	}
	return &protocol.Error{Code: protocol.UnknownOutcome, Detail: who + ": " + err.Error()}
}

// Policy says how long a caller looks for a leader. The zero value retries until the context ends.
type Policy struct {
	Patience time.Duration          // an attempt that fails later than this is the last; 0 = no limit
	Futile   func() bool            // makes a failed attempt the last; may be nil
	Changed  func() <-chan struct{} // ends a pause early; may be nil
	NotSent  func(error) bool       // selects the failures without effect that are retried; nil = NotSent
	GiveUp   func(last error) error // returns the error of a call that ran out of time without effect; nil = last
}

// Retry calls attempt until a leader answers, the policy or ctx ends the search, or a request that is sent Once has an
// unknown outcome. A write that fails does so with UNKNOWN_OUTCOME if any attempt had one. The error then also matches
// the refusal that ended the call, for a caller that can act on it.
func (p Policy) Retry(ctx context.Context, repeat Repeat, attempt func() error) error {
	if p.NotSent == nil {
		p.NotSent = NotSent
	}
	var unknownOutcome error
	var changed <-chan struct{}
	for began := time.Now(); ; {
		if p.Changed != nil {
			changed = p.Changed()
		}
		err := attempt()
		// Try again if the outcome is unknown and the request may be repeated, or if it was not sent. Any other result is
		// final.
		if repeat != Once && errors.Is(err, protocol.UnknownOutcome) {
			unknownOutcome = err
		} else if err == nil || !p.NotSent(err) {
			if err != nil && repeat == Repeatable && unknownOutcome != nil {
				return afterUnknown(err)
			}
			return err
		}
		// Wait for the next attempt. Give up instead if time has run out, retrying is futile, or ctx has ended.
		if p.Patience != 0 && time.Since(began) >= p.Patience || p.Futile != nil && p.Futile() || !Wait(ctx, changed) {
			if repeat == Repeatable && unknownOutcome != nil {
				return unknownOutcome
			}
			if p.GiveUp != nil {
				return p.GiveUp(err)
			}
			return err
		}
	}
}

// afterUnknown returns the error of a write that was refused after an attempt with an unknown outcome. The result wraps
// UNKNOWN_OUTCOME and the refusal. Only the former reaches a client, so it includes the refusal's text.
func afterUnknown(refusal error) error {
	return fmt.Errorf("%w%.0w", &protocol.Error{Code: protocol.UnknownOutcome, Detail: "an attempt may have taken effect, and its repeat failed: " + refusal.Error()}, refusal)
}

// Wait returns after Pause or when changed is closed. It returns false if ctx has ended.
func Wait(ctx context.Context, changed <-chan struct{}) bool {
	select {
	case <-changed:
	case <-time.After(Pause):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// Send makes one call to another node, with request as JSON, and decodes the JSON reply. via is the function that makes
// the call, and to is its destination. Any frames follow the JSON unencoded, each after a newline. Handler is the other
// side.
func Send[Reply, Request, To any](ctx context.Context, via func(context.Context, To, protocol.Opcode, []byte) ([]byte, error),
	to To, op protocol.Opcode, request Request, frames ...[]byte) (reply Reply, err error) {
	b, err := json.Marshal(request)
	for _, f := range frames {
		b = append(append(b, '\n'), f...)
	}
	if err == nil {
		b, err = via(ctx, to, op, b)
	}
	if err == nil {
		err = json.Unmarshal(b, &reply)
	}
	return reply, err
}

// Handler wraps answer as the function that serves a call made with Send. It decodes the JSON request, passes on any
// frames that follow it, and encodes the reply. An error is given a protocol code, so that it survives the way back.
func Handler[Request, Reply any](answer func(ctx context.Context, r *Request, frames []byte) (Reply, error)) func(context.Context, []byte) ([]byte, error) {
	return func(ctx context.Context, b []byte) ([]byte, error) {
		var request Request
		line, frames, _ := bytes.Cut(b, []byte{'\n'})
		if err := json.Unmarshal(line, &request); err != nil {
			return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "malformed request to a leader: " + err.Error()}
		}
		reply, err := answer(ctx, &request, frames)
		if err != nil {
			return nil, code.Of(err)
		}
		return json.Marshal(&reply)
	}
}

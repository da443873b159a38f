package httpapi

import (
	"errors"
	"maps"
	"net/http"
	"reflect"
	"strings"

	"github.com/millrace-mq/millrace/api/httplimit"
)

// nextMessages leases the messages of a settle's response while its items are committed, so that both can share a flush.
//
// A client that accepts JSON Lines gets the messages at once, in a line before that of the results. It can then run its
// next jobs during the flush.
type nextMessages struct {
	x  *exchange
	s  *session
	in receiveInput

	early settledBatch // has no results
	keep  func() bool  // reports whether early is still leased; nil unless it waits for the results
	sent  bool         // the response has begun with the messages
}

// inLines reports whether the client wants messages, and takes them ahead of the results.
func (n *nextMessages) inLines() bool {
	return n.in.Max > 0 && strings.Contains(n.x.r.Header.Get("Accept"), mediaLines)
}

// lease leases up to the number of messages that the settle request asks for, without waiting, and returns a response
// that has no results yet. A failure goes into the response, since the settlements have their own outcomes.
func (n *nextMessages) lease() settledBatch {
	out := settledBatch{received: received{Messages: []withContent[leasedMessage]{}}, Results: []settleResult{}}
	if n.in.Max == 0 {
		return out
	}
	request := n.in.request(n.x, 0)
	request.SkipSlowLeaders = true // the results must not wait for an election
	var err error
	out.received, err = leaseMessages(n.x, n.s, request)
	if _, noRoom := errors.AsType[httplimit.NoRoom](err); err != nil && !noRoom { // the worker's next receive waits for room
		out.ReceiveError = problemOf(err)
	}
	return out
}

// leaseEarly leases the worker's next messages while its settlements are still being committed. A client that accepts
// JSON Lines gets them at once. For any other, they are kept until respond sends them with the results. It is called at
// most once.
func (n *nextMessages) leaseEarly() {
	x := n.x
	next := n.lease()
	if len(next.Messages) > 0 && n.inLines() {
		n.sent = true
		n.in.handOut(x, n.s, next.received, func() bool { return n.sendFirstLine(next) })
		return
	}
	n.early = next
	n.keep = x.receiver.ReleaseIfDelayed(x.r.Context(), n.s, n.in.name(), next.receipts(), next.visibility())
}

// respond ends the response with the results of the settlements. Unless the next messages were sent ahead, it includes
// them: those from leaseEarly if they are still leased, and otherwise new ones.
func (n *nextMessages) respond(settled settledBatch) {
	if n.sent {
		settled.Messages = []withContent[leasedMessage]{}
		n.logUnsent(n.writeLine(settled))
		return
	}
	out := n.early
	if n.keep == nil || !n.keep() {
		out = n.lease()
	}
	out.Results, out.Failed = settled.Results, settled.Failed
	n.in.handOut(n.x, n.s, out.received, func() bool { return n.x.sendJSON(statusOf(out, http.StatusOK), typeJSON, out) })
}

// sendFirstLine starts a JSON Lines response with the newly leased messages, and flushes it, so that the worker can
// start on them before the results follow. It reports whether that succeeded.
func (n *nextMessages) sendFirstLine(line settledBatch) (written bool) {
	n.x.setLineHeaders()
	err := n.writeLine(line)
	if err == nil {
		err = http.NewResponseController(n.x.w).Flush()
	}
	n.logUnsent(err)
	return err == nil
}

func (n *nextMessages) writeLine(line settledBatch) error {
	text, err := line.encode()
	if err != nil {
		return err
	}
	n.x.quota.AllowWrite(text.size())
	return n.x.quota.WriteBody(text.size(), text.memory(), text.writeTo)
}

func (n *nextMessages) logUnsent(err error) {
	if err != nil {
		n.x.options.Log.Debug("HTTP response not sent", "peer", n.x.r.RemoteAddr, "error", err)
	}
}

func describeSettleLines(g *generator, op *operation) {
	ok := op.Responses["200"]
	ok.Content = maps.Clone(ok.Content) // status 207 shares it
	ok.Content[mediaLines] = media{Schema: &schema{Type: "string"}, ItemSchema: g.schemaOf(reflect.TypeFor[settledBatch]())}
}

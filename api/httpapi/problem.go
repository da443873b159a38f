package httpapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/millrace-mq/millrace/api/httplimit"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// problem is an error response as RFC 9457 defines it.
type problem struct {
	Title     string   `json:"title" doc:"The text of the HTTP status."`
	Status    int      `json:"status"`
	Code      string   `json:"code" doc:"The error code of the wire protocol, such as UNKNOWN_TOPIC."`
	Detail    string   `json:"detail"`
	Retriable bool     `json:"retriable" doc:"The same request may succeed later."`
	Hint      string   `json:"hint,omitzero" doc:"What to do about it."`
	Actual    uint64   `json:"actual,omitzero" doc:"The value that exceeded the limit."`
	Limit     uint64   `json:"limit,omitzero"`
	Setting   string   `json:"setting,omitzero" doc:"The setting or limit concerned."`
	From      *uint64  `json:"from,omitzero" doc:"OFFSET_OUT_OF_RANGE: the first offset. CORRUPT: the first damaged offset."`
	To        *uint64  `json:"to,omitzero" doc:"The end of that range."`
	Line      int      `json:"line,omitzero" doc:"The line of a batch that is invalid, from 1."`
	Path      string   `json:"path,omitzero" doc:"SCHEMA_VIOLATION: the offending part of the value, such as $.items[2].price."`
	Rule      string   `json:"rule,omitzero" doc:"SCHEMA_VIOLATION: the schema's keyword."`
	Results   []result `json:"results,omitzero" doc:"One for each message or receipt, if all of them failed."`
}

// Error returns the code and the detail.
func (p *problem) Error() string { return p.Code + ": " + p.Detail }

// result is the outcome of one message or receipt of a batch.
type result struct {
	OK        bool    `json:"ok"`
	Partition *uint32 `json:"partition,omitzero"`
	Offset    *uint64 `json:"offset,omitzero"`
	Ticket    uint64  `json:"ticket,omitzero" doc:"Of a delayed message, which has no offset yet."`
	Duplicate bool    `json:"duplicate,omitzero" doc:"Its ID was known, and the position is that of the first message."`
	Line      int     `json:"line,omitzero" doc:"Of a message that failed, from 1."`
	Code      string  `json:"code,omitzero" doc:"With UNKNOWN_OUTCOME or STORAGE_FAILED it may have taken effect."`
	Detail    string  `json:"detail,omitzero"`
	Setting   string  `json:"setting,omitzero" doc:"The setting or limit concerned."`
}

func failure(p *problem) result { return result{Code: p.Code, Detail: p.Detail, Setting: p.Setting} }

// statuses maps wire codes to HTTP statuses; every other code is 500.
var statuses = map[protocol.Code]int{
	protocol.BadRequest: 400, protocol.BadName: 400, protocol.BadFrame: 400, protocol.Unauthenticated: 401, protocol.Denied: 403,
	protocol.UnknownTopic: 404, protocol.UnknownPartition: 404, protocol.UnknownSubscription: 404, protocol.UnknownUser: 404, protocol.UnknownCron: 404,
	protocol.Exists: 409, protocol.Fenced: 409, protocol.LeaseLost: 409, protocol.NoDestination: 409, protocol.LostSuffix: 409,
	protocol.IDConflict: 422, protocol.TooLarge: 413, protocol.OffsetOutOfRange: 416, protocol.Throttled: 429, protocol.Quota: 429, protocol.Unsupported: 501,
	protocol.NotLeader: 503, protocol.NoQuorum: 503, protocol.ShuttingDown: 503, protocol.ReadOnly: 503,
	protocol.Timeout: 504, protocol.UnknownOutcome: 504, protocol.NoSpace: 507,
	protocol.UnknownTransaction: 404, protocol.TransactionAborted: 409, protocol.TransactionState: 409,
	protocol.UnknownSchema: 404, protocol.UnknownJob: 404, protocol.SchemaViolation: 422,
	protocol.NoTransaction: 409, protocol.UnstableOffset: 503,
}

func refuse(status int, code protocol.Code, format string, args ...any) *problem {
	return &problem{Title: http.StatusText(status), Status: status, Code: code.Name(), Detail: fmt.Sprintf(format, args...), Retriable: code.Retriable()}
}

func badRequest(format string, args ...any) *problem {
	return refuse(http.StatusBadRequest, protocol.BadRequest, format, args...)
}

func tooLarge(what string, actual, limit int64, setting string) error {
	return &protocol.Error{Code: protocol.TooLarge, Detail: what, Actual: uint64(actual), Limit: uint64(limit), Setting: setting}
}

// problemOf converts any error of a handler to a problem response. It first finds the protocol code that fits the
// error, which decides the HTTP status, and then adds the fields that some codes have.
func problemOf(err error) *problem {
	if p, ok := errors.AsType[*problem](err); ok {
		return p
	}
	e, refusal := errors.AsType[*protocol.Error](err)
	code, coded := errors.AsType[protocol.Code](err)
	statesUnknown := refusal && e.Code == protocol.UnknownOutcome
	switch {
	// The code of the cause, such as a timeout, would invite a retry of what may have taken effect.
	case errors.Is(err, protocol.UnknownOutcome) && !statesUnknown:
		e = &protocol.Error{Code: protocol.UnknownOutcome, Detail: err.Error()}
	// The error is a refusal of the broker, and e is used as it is, unless an unknown outcome overrides it.
	case refusal && code != protocol.UnknownOutcome:
	case coded:
		e = &protocol.Error{Code: code, Detail: err.Error()}
	case errors.Is(err, context.DeadlineExceeded):
		e = &protocol.Error{Code: protocol.Timeout, Detail: err.Error()}
	case errors.Is(err, context.Canceled), errors.Is(err, native.ErrLinkClosed), errors.Is(err, client.ErrDisconnected):
		e = &protocol.Error{Code: protocol.ShuttingDown, Detail: "the request was interrupted: " + err.Error()}
	default:
		e = protocol.AsError(err)
	}
	plain := *e
	// The hint has a field of its own, so it is left out of the detail.
	plain.Hint = ""
	p := refuse(cmp.Or(statuses[e.Code], http.StatusInternalServerError), e.Code, "%s", cmp.Or(plain.Text(), e.Code.Error()))
	if activity.IsUncommitted(e) {
		p.Detail = e.Detail
	}
	if r, ok := errors.AsType[*httplimit.Refusal](err); ok {
		p.Status, p.Title = r.Status, http.StatusText(r.Status)
	}
	p.Hint, p.Actual, p.Limit, p.Setting = e.Hint, e.Actual, e.Limit, e.Setting
	// This QUOTA error can be retried, because room returns as state expires or drains. Other QUOTA errors keep the value
	// that they were released with.
	if rpc.OverMemoryBudget.Matches(e) {
		p.Retriable = true
	}
	if path, rule, ok := client.SchemaViolation(e); ok {
		p.Path, p.Rule, p.Actual, p.Setting = path, rule, 0, ""
	}
	if e.Code == protocol.OffsetOutOfRange || e.Code == protocol.Corrupt {
		p.From, p.To = &plain.From, &plain.To
	}
	return p
}

// fail answers with the problem that err describes, and adds the headers that its status calls for. An event stream
// that has failed for a temporary reason is told to reconnect later instead, because a browser's EventSource gives up
// for good after an error status.
func (x *exchange) fail(err error) {
	p, h := problemOf(err), x.w.Header()
	switch p.Status {
	case http.StatusUnauthorized:
		h.Set("WWW-Authenticate", `Bearer realm="millrace"`) // a Basic challenge would open the browser's login dialog
	case http.StatusTooManyRequests, http.StatusServiceUnavailable:
		h.Set("Retry-After", "1") // seconds
	case http.StatusInternalServerError:
		x.options.Log.Error("HTTP request failed", "route", x.r.Pattern, "error", err)
	}
	if p.isTemporary() && x.wantsEvents() {
		x.postponeStream(p, x.now())
		return
	}
	x.sendJSON(p.Status, []string{mediaProblem}, p)
}

// Package flow defines how a job ends with a large result, with successors or with a batch.
//
// Each of these is a transaction that acks one job and has an Ending as its trailer. Successors and parts are the
// transaction's messages. A callback waits in the Ending, and the broker appends it when the last part has ended:
//
//	large result   RESULT … RESULT  TXN
//	successors     TXN  TXN_RELAY  successors
//	batch          TXN  TXN_RELAY  parts   …   SETTLE of the last part   callback, or BATCH_CANCEL at any time
package flow

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Feature in the reply to HELLO means that the broker knows flows.
const Feature uint64 = 1 << 58

const (
	// MaxSteps bounds the successors of a job, and the parts of a batch.
	MaxSteps = 10_000
	// MaxResult bounds a result in bytes. One of up to protocol.MaxResult bytes is part of its ack.
	MaxResult = 1 << 20
	// MaxProgress bounds the text of a job's progress in bytes.
	MaxProgress = 256
)

// ProgressPrefix starts the reason of a lease extension that reports progress.
const ProgressPrefix = "progress: "

// LimitPrefix starts the reason with which workers snooze a job after a limit has refused its settlement.
const LimitPrefix = "a limit refused the settlement: "

// The headers of jobs.
const (
	HeaderParent      = "x-flow-parent"  // the address of the job that returned this one
	HeaderParts       = "x-parts"        // of a callback: the number of its parts
	HeaderBatch       = "x-batch"        // of a callback: its Layout
	HeaderMaxAttempts = "x-max-attempts" // lowers the queue's max_attempts, or raises its default
	HeaderTimeout     = "x-timeout-ms"   // replaces the worker's time limit for a handler

	HeaderAllowFailedParts = "x-allow-failed-parts" // of a callback, with any value: it runs even if parts have failed
)

// CheckHeader refuses a header that gives a job a limit which queues or workers could not apply.
//
// Errors: BadRequest.
func CheckHeader(name string, value []byte) error {
	var highest uint64
	switch name {
	case HeaderMaxAttempts:
		highest = math.MaxUint16
	case HeaderTimeout:
		highest = math.MaxInt32
	default:
		return nil
	}
	n, err := strconv.ParseUint(string(value), 10, 64)
	if err != nil || n == 0 || n > highest {
		return Refusal("header %s: is %.100q, must be a whole number from 1 to %d", name, value, highest)
	}
	return nil
}

// MaxAttempts returns a job's own limit on attempts, or 0 if it has none. A limit that is no decimal number counts as 1,
// because its publisher may have meant that, and a dead letter is easier to repair than a repeated job.
func MaxAttempts(headers protocol.Headers) uint16 {
	text, _ := headers.Get(HeaderMaxAttempts)
	if len(text) == 0 {
		return 0
	}
	// The header of a dead letter is the limit of the letter's job.
	if first, _, _, _ := headers.Next(); string(first) == jobwire.HeaderOriginTopic {
		return 0
	}
	n, err := strconv.ParseUint(string(text), 10, 16)
	if errors.Is(err, strconv.ErrSyntax) {
		return 1
	}
	if err != nil { // it is too large, so the queue's limit applies
		return 0
	}
	return uint16(n)
}

// CheckResult refuses a result that cannot be stored.
//
// Errors: TooLarge.
func CheckResult(result string) error {
	if len(result) > MaxResult {
		return &protocol.Error{Code: protocol.TooLarge, Detail: "bytes of a job's result", Actual: uint64(len(result)), Limit: MaxResult,
			Setting: "result", Hint: "store it elsewhere, and return a reference"}
	}
	return nil
}

// CheckSteps refuses more than MaxSteps successors or parts.
func CheckSteps(n uint64) error {
	if n > MaxSteps {
		return &protocol.Error{Code: protocol.TooLarge, Detail: "successors or parts of one job", Actual: n, Limit: MaxSteps, Setting: "flow_steps",
			Hint: "return fewer, and let each of those return some of the rest"}
	}
	return nil
}

// Refusal returns the error for a combination that cannot work.
func Refusal(format string, args ...any) error {
	return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf(format, args...)}
}

// Kind says what an Ending holds. The numbers are stored.
type Kind uint8

// The kinds.
const (
	KindResult Kind = 1
	KindThen   Kind = 2
	KindBatch  Kind = 3
)

// Ending is the trailer of a transaction that ends a job.
//
//	kind u8 | output u32 | queue str | resultIndex u64 | resultBytes u32 | size u32 | result | size u32 | callback
type Ending struct {
	Kind Kind

	// With KindThen, the job's handle follows the last message of this output, in this queue.
	Output uint32
	Queue  string

	// With KindResult, a request has the result. The TXN record has the place of its RESULT records instead.
	Result      string
	ResultIndex uint64
	ResultBytes uint32

	// With KindBatch, a frame with one message. The parts are the transaction's only output, if there are any.
	Callback protocol.Frame
}

// Encode returns the trailer.
func (e *Ending) Encode() []byte {
	b := protocol.AppendStr(txn.AppendU32([]byte{uint8(e.Kind)}, e.Output), e.Queue)
	b = txn.AppendU32(txn.AppendU64(b, e.ResultIndex), e.ResultBytes)
	b = append(txn.AppendU32(b, uint32(len(e.Result))), e.Result...)
	return append(txn.AppendU32(b, uint32(len(e.Callback))), e.Callback...)
}

// Decode reads the trailer of a transaction, and checks that its kind fits the number of the transaction's outputs.
// Callback aliases src.
func (e *Ending) Decode(src []byte, outputs int) error {
	f := protocol.FieldsOf(src)
	*e = Ending{Kind: Kind(f.U8()), Output: f.U32(), Queue: f.Str(), ResultIndex: f.U64(), ResultBytes: f.U32()}
	e.Result = string(f.Take(int(f.U32())))
	e.Callback = f.Take(int(f.U32()))
	if err := f.Done("ending of a job"); err != nil {
		return err
	}
	// A result publishes nothing, successors name the output with which the flow continues, and a batch stays in one
	// partition.
	fits := false
	switch e.Kind {
	case KindResult:
		fits = outputs == 0
	case KindThen:
		fits = int(e.Output) < outputs
	case KindBatch:
		fits = outputs <= 1
	}
	hasCallback := len(e.Callback) > 0
	if !fits || hasCallback != (e.Kind == KindBatch) || e.Result != "" && e.Kind != KindResult {
		return Refusal("the ending of a job, of kind %d, does not fit its transaction", e.Kind)
	}
	return nil
}

// HasCallback reports whether a trailer, which may be nil, is that of a batch.
func HasCallback(ending []byte) bool { return len(ending) > 0 && Kind(ending[0]) == KindBatch }

// Reason is what the trace shows for the ack. messages is the number of successors or parts.
func (e *Ending) Reason(messages uint64) string {
	switch e.Kind {
	case KindResult:
		return fmt.Sprintf("large result: %d bytes", e.ResultBytes)
	case KindBatch:
		return fmt.Sprintf(reasonBatch+"%d parts", messages)
	}
	return reasonContinued
}

// The reasons of trace events.
const (
	reasonContinued = "continued"
	reasonBatch     = "batch of "
	reasonParent    = "returned by "
)

// Continues reports whether a trace event is the ack of a job that returned successors or a batch.
func Continues(e *protocol.TraceEvent) bool {
	return e.Kind == protocol.TraceAcked && IsContinuation(e.Reason)
}

// IsContinuation is Continues for the reason of an ack.
func IsContinuation(reason string) bool {
	return reason == reasonContinued || strings.HasPrefix(reason, reasonBatch)
}

// StepReason is what the trace shows for the publication of a step. It is empty for other messages.
func StepReason(headers protocol.Headers) string {
	text, has := headers.Get(HeaderParent)
	if !has {
		return ""
	}
	parent, err := protocol.ParseAddress(string(text))
	if err != nil { // any publisher can set the header
		return ""
	}
	reason := reasonParent + parent.String()
	if _, isCallback := headers.Get(HeaderParts); isCallback {
		reason += ", as the callback of its batch"
	}
	return reason
}

// ParentIn returns the address that StepReason or EventReason has put into a trace event, or "".
func ParentIn(e *protocol.TraceEvent) string {
	rest, isStep := strings.CutPrefix(e.Reason, reasonParent)
	rest, isEvent := strings.CutPrefix(rest, reasonEmitter)
	if !isStep && !isEvent || e.Kind != protocol.TracePublished && e.Kind != protocol.TraceFired {
		return ""
	}
	parent, _, _ := strings.Cut(rest, ",")
	return parent
}

// Messages counts the messages of outputs whose framing is valid.
func Messages(outputs ...txn.Output) (n uint64) {
	for _, s := range outputs {
		for f, rest := protocol.Frame(nil), s.Frames; len(rest) > 0; {
			f, rest = txn.CutFrame(rest)
			n += uint64(f.Header().RecordCount())
		}
	}
	return n
}

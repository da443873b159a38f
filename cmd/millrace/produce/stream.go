package produce

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
)

// stream sends many messages without waiting for each.
type stream struct {
	// immutable
	c        *cli.Call
	o        *produceOptions
	client   *client.Client
	producer *client.Producer
	link     *verb.Link
	progress *cli.Progress
	tickets  *cli.LazyWriter // nil unless messages are delayed
	halt     func()          // ends the reading of input
	expire   func()          // ends the wait for acknowledgements soon

	// owned by run
	submitted int64 // lines or values so far
	readAll   bool  // there are no more

	// guarded by mu: callbacks come on the producer's goroutine
	mu         sync.Mutex
	acked      int64
	bytes      int64
	failed     int64
	firstErr   error            // of the first that failed
	firstErrAt int64            // its number among lines or values, from 1
	errors     map[string]int64 // failed messages by code
	lines      lineFailures

	unconfirmed bool  // guarded by mu: a message was sent with level none
	duplicates  int64 // guarded by mu: acknowledged messages whose ID was known
}

// StreamFacts is the result of a stream.
type StreamFacts struct {
	Records int64            `json:"records"` // acknowledged
	Failed  int64            `json:"failed"`
	Bytes   int64            `json:"bytes"` // of acknowledged values
	Seconds float64          `json:"seconds"`
	Rate    float64          `json:"rate"`             // records per second
	Errors  map[string]int64 `json:"errors,omitempty"` // failed messages by code

	Duplicates int64 `json:"duplicates,omitempty"` // of Records: their IDs were known

	lineOutcomes // only if it stopped
}

// lastAnswers is the longest wait for answers that are in progress when a message times out.
const lastAnswers = time.Second

// run sends values, or lines of standard input, until they end or one fails, and waits for the outstanding
// acknowledgements. It prints a summary and, if it stopped early, which lines were stored.
func (s *stream) run(parent context.Context, values [][]byte, lines bool) (failure error) {
	began := s.c.Now()
	total := int64(len(values)) * s.o.count
	s.errors, s.lines = map[string]int64{}, lineFailures{}
	ctx, halt := context.WithCancel(parent)
	defer halt()
	lastWaitCtx, stop := s.lastWait(parent) // limits the final wait for acknowledgements
	defer stop()
	s.halt = halt
	if s.o.scheduled() && s.c.Output != cli.OutputCSV {
		s.tickets = cli.NewLazyWriter(s.c.Stdout)
	}
	s.progress = s.c.StartProgress("produce", "records", total)
	defer s.progress.Finish()
	// Send the input.
	var err error
	switch {
	case s.o.json():
		longer := func() (int, error) { return longestJSONLine(s.describeTopic(ctx)) }
		in := lineReader{longest: recordjson.MaxBase64Line, setting: messageLimit, longer: longer}
		err = in.each(&lfEndings{in: s.c.Input(ctx)}, func(line []byte) error { return s.sendJSON(ctx, line) })
	case lines:
		in := lineReader{raw: s.o.raw, longest: protocol.MaxMessageBytes, setting: messageLimit}
		err = in.each(s.c.Input(ctx), func(line []byte) error { return s.sendPlain(ctx, line) })
	default:
		for i := 0; i < len(values) && err == nil; i++ {
			err = s.sendPlain(ctx, values[i])
		}
	}
	s.readAll = err == nil
	// Wait for the acknowledgements, and collect the totals.
	closeErr := s.producer.Close(lastWaitCtx)
	s.progress.Finish()
	if s.tickets != nil {
		closeErr = errors.Join(closeErr, s.tickets.Flush())
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	facts := StreamFacts{Records: s.acked, Failed: s.failed, Bytes: s.bytes, Seconds: s.c.Now().Sub(began).Seconds(), Errors: s.errors, Duplicates: s.duplicates}
	if facts.Seconds > 0 {
		facts.Rate = float64(s.acked) / facts.Seconds
	}
	// If the stream stopped early, work out which lines were stored.
	if s.firstErr != nil || err != nil || parent.Err() != nil || closeErr != nil {
		// Without acknowledgements, or after a loss of acknowledged messages, no line certainly is stored.
		facts.lineOutcomes = s.lines.outcomes(s.submitted, s.o.count, !s.unconfirmed && !errors.Is(closeErr, protocol.LostSuffix))
		if !s.readAll && (lines || s.submitted < int64(len(values))) {
			facts.UnsentFrom = s.submitted + 1
		}
		unit := "messages"
		if lines {
			unit = "lines"
		}
		// Print the outcomes even with -q, because they are part of the error.
		if s.c.Output != cli.OutputJSON {
			defer func() { s.printOutcomes(facts.text(unit), failure) }()
		}
	}
	if perr := s.report(facts); perr != nil {
		return perr
	}
	// Report a loss of acknowledged messages now, because the error that is returned below would hide it.
	if errors.Is(closeErr, protocol.LostSuffix) && (s.firstErr != nil || parent.Err() != nil) {
		s.c.Alert("%v", closeErr)
	}
	switch {
	case s.firstErr != nil:
		return s.stopped(s.firstErrAt, lines, withRefusal(verb.Advise(parent, s.c, s.client, s.c.Args[0], s.firstErr), s.link))
	case parent.Err() != nil:
		return fmt.Errorf("interrupted after %s", cli.Plural(int(s.acked), "message"))
	case errors.Is(err, context.Canceled):
		// The stream has stopped itself, because a ticket could not be printed.
		return s.stopped(s.submitted+1, lines, closeErr)
	case err != nil:
		return s.stopped(s.submitted+1, lines, errors.Join(err, closeErr))
	}
	return closeErr
}

// longOutcomes is the size in bytes from which a list of outcomes can hide the error that follows it.
const longOutcomes = 500

// printOutcomes prints what happened to each line, and before a long list also the reason. The list is never cut,
// because nothing else tells which lines to send again.
func (s *stream) printOutcomes(text string, reason error) {
	if len(text) > longOutcomes && reason != nil {
		fmt.Fprintf(s.c.Stderr, "reason: %s\n", display.Escape(reason.Error()))
	}
	fmt.Fprint(s.c.Stderr, text)
}

// lastWait returns the context of the wait for the last acknowledgements, and sets s.expire. Each message has its own
// timeout, so the context normally has none. It ends when --timeout has passed since an interrupt, at a second
// interrupt, or soon after s.expire reports that a message has timed out.
func (s *stream) lastWait(interrupt context.Context) (context.Context, context.CancelFunc) {
	abort, ignore := s.c.Abortable(interrupt)
	end, cancel := context.WithCancelCause(abort)
	timedOut := func() { cancel(context.DeadlineExceeded) }
	expired, interrupted := time.AfterFunc(cli.Forever, timedOut), time.AfterFunc(cli.Forever, timedOut)
	s.expire = sync.OnceFunc(func() { expired.Reset(min(s.c.Patience()/10, lastAnswers)) })
	keep := context.AfterFunc(interrupt, func() {
		if n, _ := s.producer.Buffered(); n > 0 {
			s.c.Notice("waiting for the acknowledgement of %s; press Ctrl-C again to abort", cli.Plural(n, "message"))
		}
		interrupted.Reset(s.c.Patience())
	})
	return end, func() { keep(); expired.Stop(); interrupted.Stop(); ignore() }
}

// stopped returns the error of a stream that ended early at line or message number at. The error tells the user how
// many messages were acknowledged, and whether input was left unsent. lines says that the input was standard input. The
// caller holds mu.
func (s *stream) stopped(at int64, lines bool, err error) error {
	location := fmt.Sprintf("message %d", at)
	if lines {
		location = fmt.Sprintf("line %d of standard input", at)
	}
	event, rest := "stopped", ""
	if s.firstErr != nil { // later messages were in progress, and may be stored
		event = "first failure"
	}
	if !s.readAll {
		rest = ", and the rest was not sent"
		if lines {
			rest = ", and the input was not read to its end"
		}
	}
	return fmt.Errorf("%s at %s: %s acknowledged, %d failed%s: %w", event, location, cli.Plural(int(s.acked), "message"), s.failed, rest, err)
}

// report prints the totals of the stream. JSON and CSV go to stdout, while the text form is a notice on stderr. CSV
// omits the optional fields, so that its columns do not vary.
func (s *stream) report(facts StreamFacts) error {
	switch s.c.Output {
	case cli.OutputCSV: // one row, with the columns it always had
		facts.Errors, facts.Duplicates, facts.lineOutcomes = nil, 0, lineOutcomes{}
		return s.c.Object(facts, nil)
	case cli.OutputJSON:
		return s.c.Object(facts, nil)
	}
	failed := fmt.Sprintf("%d failed", facts.Failed)
	if len(facts.Errors) > 0 {
		var counts []string
		for _, code := range slices.Sorted(maps.Keys(facts.Errors)) {
			counts = append(counts, fmt.Sprintf("%d %s", facts.Errors[code], code))
		}
		failed += " (" + strings.Join(counts, ", ") + ")"
	}
	repeats := ""
	if facts.Duplicates > 0 {
		repeats = " (" + cli.Plural(int(facts.Duplicates), "duplicate") + ")"
	}
	s.c.Notice("%s acknowledged%s, %s, %s, %s, %s/s", cli.Plural(int(facts.Records), "message"), repeats, failed,
		cli.HumanSize(facts.Bytes), cli.HumanSeconds(facts.Seconds), cli.HumanCount(facts.Rate))
	return nil
}

// sendPlain sends the message for the next line or value. A skipped line is counted, as in sendJSON.
func (s *stream) sendPlain(ctx context.Context, text []byte) error {
	if s.o.skips(text) {
		s.submitted++
		return nil
	}
	key, value, err := s.o.split(text)
	if err != nil {
		return err
	}
	m := s.o.message(s.c.Args[0], key, value)
	m.ID = s.o.idOf(s.submitted + 1)
	return s.send(ctx, m)
}

// sendJSON sends the message of one line of --input json. A blank line sends nothing but is counted, so that line
// numbers in errors and IDs match the input. A line's own "id" takes precedence over --id.
func (s *stream) sendJSON(ctx context.Context, line []byte) error {
	m, blank, err := s.o.jsonMessage(s.c.Args[0], line)
	if blank {
		s.submitted++
	}
	if blank || err != nil {
		return err
	}
	m.ID = cmp.Or(m.ID, s.o.idOf(s.submitted+1))
	return s.send(ctx, m)
}

func (s *stream) describeTopic(ctx context.Context) (protocol.TopicInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, s.c.Patience())
	defer cancel()
	return s.client.DescribeTopic(ctx, s.c.Args[0])
}

// longestJSONLine returns the bytes of the longest line whose message a topic could accept, given the result of
// describing that topic.
func longestJSONLine(topic protocol.TopicInfo, err error) (int, error) {
	if errors.Is(err, protocol.UnknownTopic) {
		return 0, fmt.Errorf("a line of more than %s needs an existing topic with a raised max_message_bytes: %w",
			cli.HumanSize(recordjson.MaxBase64Line), err)
	}
	if err != nil { // the user may still be able to publish, and the broker then decides
		return recordjson.MaxLine(protocol.MaxMessageBytes), nil
	}
	limit, _ := topic.Settings.Get(protocol.SettingMaxMessageBytes) // without it, the default is too small to matter
	return recordjson.MaxLine(int(limit)), nil
}

// trimJSONLine removes white space, and the BOM of a concatenated file.
func trimJSONLine(line []byte) []byte {
	return bytes.TrimSpace(bytes.TrimPrefix(line, []byte("\ufeff")))
}

// jsonMessage builds the message for one line of --input json, or reports that the line is blank. The line supplies the
// ID, key, value, headers and priority. -H adds further headers, and --priority and --max-attempts override what the
// line says.
func (o *produceOptions) jsonMessage(topic string, line []byte) (m client.Message, blank bool, err error) {
	if line = trimJSONLine(line); len(line) == 0 {
		return m, true, nil
	}
	read, err := recordjson.Parse(line, "--input json")
	if err != nil {
		return m, false, err
	}
	for _, h := range read.Headers {
		if err := flow.CheckHeader(h.Name, h.Value); err != nil {
			return m, false, err
		}
	}
	m = o.message(topic, read.Key, read.Value)
	m.ID, m.Headers = read.ID, append(read.Headers, m.Headers...)
	if !o.laneGiven {
		m.Lane = read.Lane
	}
	return m.WithMaxAttempts(uint16(o.maxAttempts)), false, nil // the flag replaces the line's own header
}

// send hands the next line's message to the producer --count times, without waiting for acknowledgements; a callback
// counts each outcome and prints the ticket of a delayed message. It blocks while the producer's buffer is full.
//
// Errors: also that ctx has ended, which an earlier failure causes.
func (s *stream) send(ctx context.Context, m client.Message) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	s.submitted++
	size, at := int64(len(m.Value)), s.submitted
	done := func(ack client.Ack, err error) {
		if err != nil {
			s.fail(at, 1, err)
			return
		}
		s.acknowledged(ack, size, m.ID)
		if s.tickets != nil && s.ticket(ack, &m) != nil {
			s.halt() // Flush returns the error
		}
	}
	for left := s.o.count; left > 0; left-- {
		err := ctx.Err()
		if err == nil {
			err = s.producer.AsyncContext(ctx, m, done)
		}
		if err != nil {
			s.fail(at, left, err)
			return err
		}
	}
	return nil
}

// ticket prints the ticket of a delayed message.
func (s *stream) ticket(ack client.Ack, m *client.Message) error {
	facts, location := describeSent(ack, m, s.c.Now())
	line := fmt.Appendf(nil, "%s  %s  %s\n", location, cli.HumanSize(int64(facts.Bytes)), facts.Level)
	if s.c.Output == cli.OutputJSON {
		var err error
		if line, err = cli.MarshalLine(facts); err != nil {
			return err
		}
	}
	_, err := s.tickets.Write(line)
	return err
}

// acknowledged adds an acknowledged message of size bytes to the totals and the progress bar, and tells the link that
// the broker accepts messages. It notes a message that was sent with level none, since a later report cannot list such
// lines as stored.
func (s *stream) acknowledged(ack client.Ack, size int64, id string) {
	s.link.Accepted()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.acked++
	s.bytes += size
	s.unconfirmed = s.unconfirmed || ack.Level == protocol.LevelNone
	if ack.Duplicate && id != "" {
		s.duplicates++
	}
	s.progress.Add(1)
}

// fail records that some copies of line or value number at were not acknowledged, and stops the stream. After a timeout
// it also shortens the final wait for the other messages, so that the user does not wait for a second timeout. Failures
// can arrive out of order, so the one with the lowest number is kept for the command's error.
func (s *stream) fail(at, copies int64, err error) {
	defer s.halt()
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, client.ErrBufferFull) {
		s.expire()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lines.add(at, copies, err)
	if errors.Is(err, context.Canceled) { // the stream had stopped before the producer took it
		return
	}
	s.failed++
	s.errors[errorName(err)]++
	if s.firstErr == nil || at < s.firstErrAt {
		s.firstErr, s.firstErrAt = err, at
	}
}

// errorName returns the code under which the summary counts a failed message. An unknown outcome and a timeout take
// precedence over any other code in the error's chain, and an error without a code counts as "other".
func errorName(err error) string {
	var wire *protocol.Error
	switch {
	case errors.Is(err, protocol.UnknownOutcome):
		return protocol.UnknownOutcome.Name()
	case errors.Is(err, protocol.Timeout):
		return protocol.Timeout.Name()
	case errors.As(err, &wire):
		return wire.Code.Name()
	}
	return "other"
}

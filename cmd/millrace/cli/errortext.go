package cli

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
)

// errorFacts is an error as -o json prints it on stderr.
type errorFacts struct {
	Error    string         `json:"error"`
	Code     string         `json:"code"` // protocol error code, or the name of the exit code
	Exit     ExitCode       `json:"exit"`
	Problems []problemFacts `json:"problems,omitempty"` // of a configuration
}

// problemFacts is one problem of a configuration.
type problemFacts struct {
	Origin  string `json:"origin"`
	Key     string `json:"key,omitempty"`
	Value   string `json:"value,omitempty"`
	Message string `json:"message"`
}

// printError writes an error on stderr, as one JSON object or as text. Text shows configuration problems as a table. An
// error that only carries an exit code prints nothing, because the command has reported the failure itself.
func (c *Call) printError(err error, asJSON bool) {
	var own *exitError
	if errors.As(err, &own) && own.err == nil {
		return
	}
	var problems config.Problems
	isConfig := errors.As(err, &problems)
	facts := errorFacts{Error: ErrorText(err), Code: codeName(err), Exit: CodeOf(err)}
	if isConfig {
		facts.Error = Plural(len(problems), "problem") + " in the configuration"
	}
	table := NewTextTable()
	for _, p := range problems {
		facts.Problems = append(facts.Problems, problemFacts{p.Origin.String(), p.Key, p.Value, p.Message})
		setting := p.Key
		if p.Value != "" {
			setting += fmt.Sprintf(" = %q", p.Value)
		}
		table.Add([]string{p.Origin.String(), setting, p.Message})
	}
	if asJSON {
		if line, err := MarshalLine(facts); err == nil {
			fmt.Fprintf(c.Stderr, "%s", line)
			return
		}
	}
	fmt.Fprintf(c.Stderr, "%smillrace: %s\n", table, display.Escape(facts.Error))
}

// asksJSON reports whether a command line has -o json before any "--". It scans the words itself, so that a script gets
// its error as JSON even if the command line cannot be parsed.
func asksJSON(args []string) bool {
	if i := slices.Index(args, "--"); i >= 0 {
		args = args[:i]
	}
	for i, arg := range args {
		name, value, joined := strings.Cut(arg, "=")
		if !joined && i+1 < len(args) {
			value = args[i+1]
		}
		if slices.Contains([]string{"-o", "--o", "-output", "--output"}, name) && value == string(OutputJSON) {
			return true
		}
	}
	return false
}

// codeName returns the "code" that -o json prints for an error: its protocol error code if it has one, and otherwise
// the name of its exit code. UNKNOWN_OUTCOME takes precedence over the refusal of a later retry, since the first
// attempt may have succeeded. A BAD_REQUEST that is a usage error is called USAGE, like other mistakes on the command
// line.
func codeName(err error) string {
	exit := CodeOf(err)
	var wire *protocol.Error
	var code protocol.Code
	first, _ := errors.AsType[protocol.Code](err)
	switch {
	case first != protocol.UnknownOutcome && errors.As(err, &wire):
		// Use the error's own code, unless UNKNOWN_OUTCOME comes first. A refused retry says nothing about the first
		// attempt.
		code = wire.Code
	case errors.Is(err, protocol.UnknownOutcome):
		code = protocol.UnknownOutcome
	case errors.Is(err, protocol.Corrupt):
		code = protocol.Corrupt
	}
	if code != protocol.OK && !(exit == ExitUsage && code == protocol.BadRequest) {
		return code.Name()
	}
	for _, e := range exitCodes {
		if e.code == exit {
			return e.name
		}
	}
	return "FAILED"
}

// ErrorText formats an error for display: one line, without repetition and without package and request names. If a
// context ended a wait, the error has the texts of both the context and the interrupted read or write; they are
// replaced by one that gives the cause.
func ErrorText(err error) string {
	text := err.Error()
	eachJoin(err, func(joined error, parts []error) {
		if reason := endOfWait(parts); reason != "" {
			text = strings.Replace(text, joined.Error(), reason, 1)
		}
	})
	text = unreachableText(err, text)
	text = packageNames.ReplaceAllString(text, "$1")
	text = strings.ReplaceAll(text, "bench: bench: ", "bench: ")
	text = requestNames.ReplaceAllString(text, "$1")
	text = strings.NewReplacer("HELLO to ", "", "context deadline exceeded", "no answer in time", "context canceled", "interrupted", "operation was canceled", "interrupted",
		"remote error: tls: bad certificate", "the broker refuses the client certificate, which may be revoked (tls: bad certificate)",
		"remote error: tls: certificate required", "the broker requires a client certificate: give --tls-cert FILE and --tls-key FILE").Replace(text)
	for _, r := range rewordings {
		text = r.pattern.ReplaceAllString(text, r.with)
	}
	if CodeOf(err) == ExitUsage { // a mistake on the command line needs no protocol code
		text = strings.NewReplacer("BAD_REQUEST: ", "", "BAD_NAME: ", "").Replace(text)
	}
	return oneLine(text)
}

// rewordings replace texts that are assembled from several layers and would mislead as they are.
var rewordings = []struct {
	pattern *regexp.Regexp
	with    string
}{
	// The broker did answer, with a refusal.
	{regexp.MustCompile(`(?:delivery timeout: |closed: |transaction: )?no answer in time (\(last: [A-Z_]{4,}:)`), "timed out while retrying $1"},
	// The file is local, so the broker refused nothing.
	{regexp.MustCompile(`AUTH to \S+: BAD_REQUEST: (the password or token file)`), "$1"},
	{regexp.MustCompile(`(name has \d+ bytes): \d+ exceeds the limit of (\d+)(?: \(\w+\))?`), "$1; the limit is $2"},
	{regexp.MustCompile(`(did you mean \S+\?); to `), "$1 To "},
	{regexp.MustCompile(`(did you mean \S+\?); `), "$1 "},
}

// Names that precede a text or one of its parts.
var (
	packageNames = regexp.MustCompile(`(^|: |; |\n|\(last: |first: )(?:(?:client|broker|storage|vfs|protocol|server): )+`)
	requestNames = regexp.MustCompile(`(^|: |; |\n|\(last: |first: )(?:` + strings.Join(opcodeNames(), "|") + `): `)
)

// opcodeNames returns the names of all requests, quoted for a regular expression, so that ErrorText can remove them
// from the texts of errors.
func opcodeNames() []string {
	var names []string
	for op := range 256 {
		if name := protocol.Opcode(op).String(); !strings.HasPrefix(name, "OPCODE_") {
			names = append(names, regexp.QuoteMeta(name))
		}
	}
	return names
}

// unreachableText rewrites text, the message of err, if err says that no broker could be dialed. It keeps the part that
// names the operation, and replaces the rest with the reason and with advice. An interrupt is left as it is, and so is
// a producer's error, which says what became of its messages.
func unreachableText(err error, text string) string {
	connect, connecting := errors.AsType[*netutil.ConnectError](err)
	dial, networkFailed := errors.AsType[*net.OpError](err)
	if !connecting || !networkFailed || dial.Op != "dial" || errors.Is(err, context.Canceled) {
		return text
	}
	if errors.As(err, new(*client.DeliveryError)) || errors.As(err, new(*client.UndeliveredError)) {
		return text // it says what became of the messages
	}
	operation, _, found := strings.Cut(text, connect.Prefix())
	if !found {
		return text
	}
	noBroker := strings.TrimSuffix(operation, "client: ") + "no broker at " + connect.Addr
	// With several nodes, one may run without a majority, and an empty broker would be no remedy.
	triedSeveral := errors.As(connect.Err, new(*netutil.ConnectError))
	if triedSeveral || errors.Is(err, protocol.NoQuorum) {
		return fmt.Sprintf("%s could serve the request (a node failed with: %s); millrace cluster status on any running node shows which are down", noBroker, dialReason(err, dial))
	}
	return fmt.Sprintf("%s (%s); start one with millrace dev, or name another with --addr or MILLRACE_ADDR", noBroker, dialReason(err, dial))
}

// dialReason returns why a dial failed, without the address and the name of the system call. Of several attempts
// in err, it prefers one that says more than a timeout.
func dialReason(err error, dial *net.OpError) string {
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return errno.Error()
	}
	if lookup, ok := errors.AsType[*net.DNSError](err); ok {
		return lookup.Err
	}
	if dial.Timeout() {
		return "no answer in time"
	}
	return dial.Err.Error()
}

// oneLine joins the lines of an error's text with semicolons. Joined errors often repeat each other, so a line is left
// out if an earlier one contains it. A line that ends with a colon is continued by the next.
func oneLine(text string) string {
	var kept []string
	for line := range strings.SplitSeq(strings.TrimSpace(text), "\n") {
		line = strings.TrimSpace(line)
		if line != "" && !slices.ContainsFunc(kept, func(k string) bool { return strings.Contains(k, line) }) {
			kept = append(kept, line)
		}
	}
	return strings.ReplaceAll(strings.ReplaceAll(strings.Join(kept, "\n"), ":\n", ": "), "\n", "; ")
}

// eachJoin calls visit for every error in the tree of err that errors.Join made of several parts. An error of
// fmt.Errorf with several %w also has parts, and is told apart by its text, which is not just the parts on separate
// lines.
func eachJoin(err error, visit func(joined error, parts []error)) {
	switch e := err.(type) {
	case interface{ Unwrap() error }:
		eachJoin(e.Unwrap(), visit)
	case interface{ Unwrap() []error }:
		parts := e.Unwrap()
		var lines []string
		for _, part := range parts {
			lines = append(lines, part.Error())
			eachJoin(part, visit)
		}
		if len(parts) > 1 && err.Error() == strings.Join(lines, "\n") {
			visit(err, parts)
		}
	}
}

// endOfWait returns a plain text for a joined error whose parts include a context's timeout or cancellation, and "" for
// any other. The I/O timeout that such a context causes is left out, since it only repeats the reason.
func endOfWait(parts []error) string {
	ended, lines := false, []string(nil)
	for _, part := range parts {
		switch {
		case part == context.DeadlineExceeded:
			ended, lines = true, append(lines, "no answer in time")
		case part == context.Canceled:
			ended, lines = true, append(lines, "interrupted")
		case errors.Is(part, os.ErrDeadlineExceeded):
			// The I/O timeout is only a consequence of the context's end.
		default:
			lines = append(lines, part.Error())
		}
	}
	if !ended {
		return ""
	}
	return strings.Join(lines, "; ")
}

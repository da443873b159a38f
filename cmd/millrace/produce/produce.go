package produce

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"os"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/queues"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/logqueue"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Command is the command produce.
var Command = cli.Command{
	Name:    "produce",
	Args:    "TOPIC [MESSAGE ... | -]",
	MinArgs: 1, MaxArgs: -1, EmptyArgs: true,
	Summary: "Send messages to a topic",
	Help: "# Input\n" +
		"Sends each MESSAGE argument and each --file as one message. With -, or with no messages and standard input not " +
		"a terminal, it sends each input line without its line ending. The topic is created if the broker's auto_create " +
		"allows it.\n" +
		"Lines end in LF or CRLF. A UTF-8 byte order mark (BOM) at the start is removed, and input that starts with a " +
		"UTF-16 BOM or has CR but no LF is refused. --raw turns this off: it splits at LF and keeps every other byte. Arguments and files are " +
		"always sent unchanged. All files are read into memory before the first is sent.\n" +
		"With --split-key, blank lines are skipped, and any other line without the separator stops the command.\n" +
		"# JSON input\n" +
		"--input json reads one JSON object per line, as consume -o json and dlq export print them. It restores the key, " +
		`value, headers and priority; "value":null is a tombstone. The topic, partition, offset and timestamp of a line ` +
		"are ignored. -H adds headers, and --priority overrides the priority. The command stops at the first invalid line, " +
		"after sending the lines before it.\n" +
		`A line needs "value" or "value_base64", and may have "key" or "key_base64", "headers", "priority" and "id". ` +
		`"headers" is an object, or a list of {"name","value"}. A key or value that is not a string is sent as its JSON text. ` +
		"An unknown field is invalid, and so is a dead letter that is marked incomplete.\n" +
		"A line can have 67 MiB, or six times the topic's max_message_bytes if that is more, and 25 MiB with --atomic. " +
		"An imported message loses its time to live, which millrace replay keeps.\n" +
		"# Output\n" +
		"Messages that are given as arguments or files are sent one by one and printed with address, size, level reached " +
		"and time: hello/0@0  5 B  durable  0.6 ms. Lines of standard input, and repetitions with --count, are sent in " +
		"batches, with a summary on stderr (with -o json as an object on stdout).\n" +
		"# Keys and priorities\n" +
		"Messages with equal keys go to the same partition, and stay in order. --tombstone sends one message with the " +
		"key and no value: in a compacted topic, that deletes the key.\n" +
		"--priority and --ttl apply to queues, which deliver higher priorities first and skip expired messages. Readers and " +
		"groups see every message in log order.\n" +
		"# Attempts\n" +
		"--max-attempts lowers the max_attempts of every queue for these messages. It raises only the default of 5. It " +
		"sets the header x-max-attempts.\n" +
		"# Sending a message only once\n" +
		"With --id a message is stored once, however often you repeat the command within the topic's id_window (10 " +
		`minutes by default). A repeat prints the first address and "duplicate". If that message was cancelled, while ` +
		`delayed or as a job of a queue, the repeat fails with ID_CONFLICT. If it was still delayed, delay cancel ` +
		`--free-id makes the ID available again.` + "\n" +
		`With several messages or with standard input, message or line N gets the ID "ID#N". A JSON line can have its ` +
		`own "id".` + "\n" +
		"Each partition has its own IDs. Reusing an ID for another key, value or headers is an error within one partition. But " +
		"another key or --partition can lead to another partition, where the ID is new.\n" +
		"# Delayed messages\n" +
		"With --delay or --at a message is invisible and has no offset until it is due. Its ticket is printed, also for " +
		"lines of input: emails/0#17  due in 10s  5 B  durable. delay cancel, delay move and trace take the ticket.\n" +
		"# Transactions\n" +
		"--atomic reads all input first and sends it as one transaction of at most 4 MiB: every message is stored once, " +
		"or none is. With --line-topics, a JSON line goes to the topic that it names.\n" +
		"# Failures and waiting\n" +
		"The command stops at the first message that is not acknowledged. It reports that message's position, the number " +
		"acknowledged and the errors.\n" +
		"Partitions fail separately, so it also lists the lines that are stored, unknown, not stored and not sent (with " +
		"-o json: stored, unknown and not_stored as [first,last] pairs, partly_stored with --count, and unsent_from).\n" +
		"On a topic that is at its max_backlog, it waits for as long as the backlog changes at least every 10 s. With " +
		"--timeout, each message waits at most that long instead. In a command of consume --exec, it can exceed the " +
		"max_backlog of the topic that is consumed.\n" +
		"If the broker does not answer pings for half of --timeout (at least 3 s, longer for a large message), it " +
		"reconnects and sends again without duplicates. In a cluster, it leaves a silent node after 1 to 3 s.",
	Examples: "millrace produce orders 'hi' -k o-1 -H source:web # one message, with key and header\n" +
		"millrace produce prices -k old-1 --tombstone # delete a key in a compacted topic\n" +
		"millrace produce orders 'paid' --id payment-17 # safe to repeat\n" +
		"millrace produce payments 'charge 17' --max-attempts 1 # never retry this job\n" +
		"seq 1 1000 | millrace produce orders # each line is a message\n" +
		"millrace consume orders -o json | millrace produce orders-copy --input json # copy with keys, headers and priorities\n" +
		"seq 1 3 | millrace produce orders --atomic # all lines or none\n" +
		"millrace produce emails 'to: a@b' --delay 10m --priority high # deliver in ten minutes, with high priority",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		o := produceOptions{level: levelFlag(protocol.LevelTopic)}
		fs.Var(&o.key, "key", "`KEY` of the messages")
		cli.Alias(fs, "k", "key")
		fs.Var(&o.id, "id", "idempotency key: a repeat of this `ID` in the same partition within the topic's id_window is not stored again")
		fs.BoolVar(&o.tombstone, "tombstone", false, "send the key without a value, which removes it from a compacted topic")
		fs.StringVar(&o.splitKey, "split-key", "", "use the text before the first `SEPARATOR` of a line as its key; \\t is a tab")
		o.input = cli.ChoiceVar(fs, "input", "lines", "`FORMAT` of standard input: lines or json", "json")
		fs.BoolVar(&o.raw, "raw", false, "keep the bytes of lines: do not remove a CR or BOM, and do not refuse a UTF-16 BOM or CR line endings")
		fs.Var(&o.headers, "header", "header of the messages, `NAME:VALUE` or NAME=VALUE (NAME:VALUE if the value has a colon other than in ://); repeatable")
		cli.Alias(fs, "H", "header")
		fs.Var(&o.files, "file", "send `FILE` as one message; repeatable")
		verb.PartitionVar(fs, &o.partition, "send to partition `N`")
		fs.Var(&o.level, "durable", "durability `LEVEL`: none, written, durable, quorum or topic (the topic's minimum)")
		fs.Lookup("durable").DefValue = o.level.String()
		cli.CountVar(fs, &o.count, "count", 1, "send each message `N` times")
		cli.DurationVar(fs, &o.delay, "delay", 0, "deliver after `DURATION`, at most 10 years")
		fs.StringVar(&o.at, "at", "", "deliver at `TIME`: "+parse.MomentForms)
		fs.Var(&o.lane, "lane", "`PRIORITY` in queues: critical, high, normal, low or background")
		cli.Alias(fs, "priority", "lane")
		cli.DurationVar(fs, &o.ttl, "ttl", 0, "expire in queues `DURATION` after the message is due; 0 = the topic's ttl")
		cli.CountVar(fs, &o.maxAttempts, "max-attempts", 0, "give each job at most `N` attempts, up to 65535; without it, the queue's max_attempts")
		fs.BoolVar(&o.atomic, "atomic", false, "send all messages as one transaction, which is always durable")
		fs.BoolVar(&o.lineTopics, "line-topics", false, "with --atomic and --input json: send a line to its \"topic\"; TOPIC is the default")
		return func(ctx context.Context, c *cli.Call) error {
			c.Stderr = logqueue.Attach(c.Stderr, logqueue.CommandWait)
			o.laneGiven = cli.Given(fs, "lane") || cli.Given(fs, "priority")
			o.timeoutGiven = cli.Given(fs, "timeout")
			if cli.Given(fs, "max-attempts") && (o.maxAttempts < 1 || o.maxAttempts > math.MaxUint16) {
				return cli.Usagef("produce: --max-attempts must be from 1 to %d", math.MaxUint16)
			}
			return produce(ctx, c, &o)
		}
	},
}

// produceOptions are the flags of produce.
type produceOptions struct {
	key       verb.Text
	id        verb.Text
	tombstone bool
	splitKey  string
	input     *string
	raw       bool
	headers   verb.Headers
	files     cli.List
	partition verb.Partition
	level     levelFlag
	count     int64
	delay     time.Duration
	at        string
	lane      verb.Lane
	laneGiven bool
	ttl       time.Duration

	maxAttempts  int64 // 0 = the queue's
	timeoutGiven bool

	atomic     bool
	lineTopics bool

	separator []byte    // of --split-key
	due       time.Time // of --at
	several   bool      // --id stands for several messages
	now       func() time.Time
}

// json reports whether standard input has JSON objects.
func (o *produceOptions) json() bool { return *o.input == "json" }

// scheduled reports whether messages may be delayed.
func (o *produceOptions) scheduled() bool { return o.delay != 0 || o.at != "" }

// levelFlag is a durability level.
type levelFlag protocol.Level

// Set parses the name of a level.
func (l *levelFlag) Set(text string) error {
	level, ok := protocol.ParseLevel(text)
	if !ok {
		names := append(verb.LevelNames[:len(verb.LevelNames):len(verb.LevelNames)], protocol.LevelTopic.String())
		return fmt.Errorf("not one of %s%s", strings.Join(names, ", "), cli.Suggestion(text, names, ""))
	}
	*l = levelFlag(level)
	return nil
}

// String names the level.
func (l *levelFlag) String() string { return protocol.Level(*l).String() }

// produce checks the flags, and sends the messages in one of three ways: as one transaction with --atomic, as a
// pipelined stream for lines of input or --count, or else one at a time with a line of output for each.
func produce(ctx context.Context, c *cli.Call, o *produceOptions) error {
	// Find out where the messages come from. lines means the lines of standard input.
	messages, lines := c.Args[1:], false
	switch {
	case o.tombstone && (len(messages) > 0 || len(o.files) > 0 || o.splitKey != ""):
		return cli.Usagef("produce: --tombstone has no value: it cannot be used with MESSAGE, -, --file or --split-key")
	case o.tombstone && !o.key.Given:
		return cli.Usagef("produce: --tombstone needs the --key that it removes")
	case o.tombstone:
	case len(messages) == 1 && messages[0] == "-" && len(o.files) > 0 && !o.json():
		return cli.Usagef("produce: - and --file cannot be used together: - sends lines of standard input, --file a whole file")
	case len(messages) == 1 && messages[0] == "-":
		messages, lines = nil, true
	case len(messages) == 0 && len(o.files) == 0:
		if cli.IsTerminal(c.Stdin) {
			return cli.Usagef("produce: no message; give one, or - for lines of standard input")
		}
		lines = true
	}
	if o.splitKey != "" && (!lines || o.key.Given) {
		return cli.Usagef("produce: --split-key is for lines of standard input, and cannot be used with --key")
	}
	if err := o.prepareInput(lines); err != nil {
		return err
	}
	if err := recordjson.CheckID(o.id.Value); o.id.Given && err != nil {
		return cli.Usagef("produce: --id: %w", err)
	}
	if o.count == 0 {
		return cli.Usagef("produce: --count 0: nothing to send")
	}
	if err := o.parseDueTime(c); err != nil {
		return err
	}
	// Read the values, and with --atomic the whole transaction, before connecting.
	values, names, err := o.read(messages)
	if err != nil {
		return err
	}
	if o.tombstone {
		values, names = [][]byte{nil}, []string{"the tombstone"}
	}
	o.several = lines || len(values) > 1
	var atomicSet *transaction
	if o.atomic {
		if atomicSet, err = readTransaction(ctx, c, o, values, lines); err != nil {
			return err
		}
	}
	// In a command that consume --exec runs, publish as the handler of that job.
	if c.Getenv("MILLRACE_GROUP", "") != "" {
		ctx = client.HandlerContext(ctx, c.Getenv("MILLRACE_TOPIC", ""))
	}
	opts := []client.ProducerOption{client.Durable(protocol.Level(o.level)), client.DeliveryTimeout(c.Patience())}
	if !o.timeoutGiven { // by default, a full backlog is waited out for as long as its consumers make progress
		opts = append(opts, client.WaitOnBacklog())
	}
	return verb.WithLink(ctx, c, func(cl *client.Client, l *verb.Link) error {
		if !o.timeoutGiven {
			l.WaitOnBacklog()
		}
		p, err := cl.NewProducer(opts...)
		if err != nil {
			return err
		}
		if atomicSet != nil {
			return errors.Join(atomicSet.send(ctx, c, p), p.Close(ctx))
		}
		if lines || o.count > 1 {
			s := stream{c: c, o: o, client: cl, producer: p, link: l}
			return s.run(ctx, values, lines)
		}
		e := eachSender{c: c, o: o, client: cl, producer: p, link: l}
		err = e.send(ctx, values, names)
		return errors.Join(err, p.Close(ctx))
	}, o.silenceTimeout(c)...)
}

// prepareInput rejects combinations of input flags that conflict, and derives the separator of --split-key, in which
// \t stands for a tab. lines says that the messages come from standard input.
func (o *produceOptions) prepareInput(lines bool) error {
	switch {
	case o.atomic && o.id.Given:
		return cli.Usagef("produce: --atomic cannot be used with --id")
	case o.lineTopics && (!o.atomic || !o.json()):
		return cli.Usagef("produce: --line-topics needs --atomic and --input json")
	case o.json() && (!lines || len(o.files) > 0):
		return cli.Usagef("produce: --input json reads standard input (< FILE); it cannot be used with MESSAGE, --file or --tombstone")
	case o.json() && (o.raw || o.key.Given || o.splitKey != ""):
		return cli.Usagef("produce: --input json cannot be used with --raw, --key or --split-key")
	}
	o.separator = []byte(strings.ReplaceAll(o.splitKey, `\t`, "\t"))
	return nil
}

// skips reports whether a line is a blank one among the lines of --split-key, which holds no message.
func (o *produceOptions) skips(line []byte) bool {
	return len(o.separator) > 0 && len(bytes.TrimSpace(line)) == 0 && !bytes.Contains(line, o.separator)
}

// split returns the key and the value of a line. Without --split-key, the line is the value.
func (o *produceOptions) split(line []byte) (key, value []byte, err error) {
	if len(o.separator) == 0 {
		return nil, line, nil
	}
	key, value, found := bytes.Cut(line, o.separator)
	if !found {
		return nil, nil, fmt.Errorf("%.60q lacks the separator %q of --split-key", line, o.separator)
	}
	return key, value, nil
}

// minSilence keeps a short --timeout from ending the connection to a broker that is only busy. In a cluster, the
// client also probes by itself, and leaves a silent node sooner.
const minSilence = 3 * time.Second

// silenceTimeout makes the client replace a silently dropped connection while half of --timeout is left for sending
// again. It does not apply at level none, where closing a connection can lose messages.
func (o *produceOptions) silenceTimeout(c *cli.Call) []client.Option {
	if protocol.Level(o.level) == protocol.LevelNone {
		return nil
	}
	return []client.Option{client.SilenceTimeout(max(c.Patience()/2, minSilence))}
}

// parseDueTime checks --delay and --at against each other and against the maximum delay, and stores the time of --at in
// o.due. It also keeps the clock in o.now, because --delay counts from the moment at which each message is built.
func (o *produceOptions) parseDueTime(c *cli.Call) (err error) {
	o.now = c.Now
	switch {
	case o.delay != 0 && o.at != "":
		return cli.Usagef("produce: --delay and --at cannot be used together")
	case o.at != "":
		if o.due, err = queues.ParseMoment(o.at, c.Now()); err != nil {
			return cli.Usagef("produce: --at: %w", err)
		}
	}
	ahead := o.delay
	if o.at != "" {
		ahead = o.due.Sub(c.Now())
	}
	if ahead > protocol.MaxDelay {
		return cli.Usagef("produce: the maximum delay is %s", cli.HumanSpan(protocol.MaxDelay))
	}
	return nil
}

// read returns the messages from arguments and files, with a label for each.
func (o *produceOptions) read(arguments []string) (values [][]byte, names []string, err error) {
	for n, a := range arguments {
		values, names = append(values, []byte(a)), append(names, fmt.Sprintf("message %d", n+1))
	}
	size := 0
	for _, name := range o.files {
		b, err := readMessageFile(name)
		if err != nil {
			return nil, nil, err
		}
		size += len(b)
		if err := txn.CheckSize(size); err != nil && o.atomic {
			return nil, nil, fmt.Errorf("stopped at %s, and nothing was sent: %w", name, err)
		}
		values, names = append(values, b), append(names, name)
	}
	return values, names, nil
}

// readMessageFile reads a file of --file, whose whole content is one message. It reads at most one byte more than the
// largest message, so that a huge file is refused without being loaded.
func readMessageFile(name string) (b []byte, err error) {
	f, err := os.Open(name)
	if errors.Is(err, os.ErrNotExist) {
		return nil, cli.WithCode(cli.ExitNotFound, err)
	}
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if info, err := f.Stat(); err != nil || info.IsDir() {
		return nil, errors.Join(err, cli.WithCode(cli.ExitNotFound, fmt.Errorf("%s is a directory; --file takes a file", name)))
	}
	b, err = io.ReadAll(io.LimitReader(f, protocol.MaxMessageBytes+1))
	if err == nil && len(b) > protocol.MaxMessageBytes {
		err = fmt.Errorf("%s: %w", name, &protocol.Error{Code: protocol.TooLarge, Detail: "message", Actual: uint64(len(b)),
			Limit: protocol.MaxMessageBytes, Setting: "max_message_bytes"})
	}
	return b, err
}

// message builds the message for one argument, file or line, with the key, headers, priority and due time that the
// flags ask for. key is that of the input, or nil.
func (o *produceOptions) message(topic string, key, value []byte) client.Message {
	m := client.Message{Topic: topic, Key: key, Value: value, Headers: o.headers, Lane: client.Lane(o.lane), DeliverAt: o.due, TTL: o.ttl}
	if o.delay != 0 {
		m.DeliverAt = o.now().Add(o.delay)
	}
	if o.key.Given {
		m.Key = []byte(o.key.Value)
	}
	if o.partition.Given {
		m.Partition = client.Partition(o.partition.Number)
	}
	return m.WithMaxAttempts(uint16(o.maxAttempts))
}

// idOf returns the ID of message or line n, counted from 1, or "" without --id. If the command sends several messages,
// each gets the ID "ID#n", since the broker stores only one message for each ID.
func (o *produceOptions) idOf(n int64) string {
	if o.id.Given && o.several {
		return recordjson.LineID(o.id.Value, n)
	}
	return o.id.Value
}

// SentFacts describes one sent message. Unacknowledged and delayed messages have no offset.
type SentFacts struct {
	Topic     string   `json:"topic"`
	Partition uint32   `json:"partition"`
	Offset    *uint64  `json:"offset"`
	Bytes     int      `json:"bytes"` // of the value
	Level     string   `json:"level"`
	MS        *float64 `json:"ms,omitempty"`        // not in a stream
	Ticket    string   `json:"ticket,omitempty"`    // only for a delayed message
	Due       string   `json:"due,omitempty"`       // when it is due
	Duplicate bool     `json:"duplicate,omitempty"` // its ID was known, and the position is that of the first message
}

// describeSent returns the JSON facts and the text for an acknowledged message: its address or, if it is delayed, its
// ticket and due time.
func describeSent(ack client.Ack, m *client.Message, now time.Time) (facts SentFacts, location string) {
	facts = SentFacts{Topic: ack.Topic, Partition: ack.Partition, Bytes: len(m.Value), Level: ack.Level.String()}
	location = ack.String()
	facts.Duplicate = ack.Duplicate && m.ID != "" // without an ID, a duplicate is only the client's own retry
	switch waits := m.DeliverAt.After(now); {
	case facts.Duplicate && ack.Scheduled():
		// A duplicate is due when the original message is, so this message's time is not shown.
		facts.Ticket = location
	case ack.Scheduled():
		facts.Ticket = location
		fallthrough
	case waits && ack.Offset == client.NoOffset:
		// A delayed message that was not acknowledged has a due time, but no ticket.
		due := uint64(m.DeliverAt.UnixNano())
		facts.Due = queues.TimeText(due)
		location += "  due in " + queues.Until{At: due, Now: now}.Text()
	case ack.Offset != client.NoOffset:
		facts.Offset = &ack.Offset
	}
	if facts.Duplicate {
		location += "  duplicate"
	}
	return facts, location
}

// eachSender sends messages one by one and prints each.
type eachSender struct {
	c        *cli.Call
	o        *produceOptions
	client   *client.Client
	producer *client.Producer
	link     *verb.Link
	rows     *cli.RowPrinter // for CSV, whose header is printed once
}

// send sends the values one at a time, and prints each once it is acknowledged. It stops at the first failure. If there
// are several values, the error says how far the command got, using the label in names.
func (e *eachSender) send(ctx context.Context, values [][]byte, names []string) error {
	if e.c.Output == cli.OutputCSV {
		columns := []string{"topic", "partition", "offset", "bytes", "level", "ms"}
		if e.o.scheduled() {
			columns = append(columns, "ticket", "due")
		}
		if e.o.id.Given {
			columns = append(columns, "duplicate")
		}
		e.rows = e.c.Rows(columns...)
	}
	for n, value := range values {
		began := e.c.Now()
		m := e.o.message(e.c.Args[0], nil, value)
		m.ID = e.o.idOf(int64(n) + 1)
		ack, err := e.producer.Send(ctx, m)
		if err != nil {
			err = withRefusal(verb.Advise(ctx, e.c, e.client, e.c.Args[0], err), e.link)
			if len(values) > 1 {
				err = fmt.Errorf("stopped at %s, %d of %d were acknowledged: %w", names[n], n, len(values), err)
			}
			return err
		}
		e.link.Accepted()
		if err := e.print(ack, &m, began); err != nil {
			return err
		}
	}
	return nil
}

// print prints where an acknowledged message was stored, and the time since it was sent at began. A CSV row has the
// optional columns that eachSender.send put in the header.
func (e *eachSender) print(ack client.Ack, m *client.Message, began time.Time) error {
	facts, location := describeSent(ack, m, began)
	took := float64(e.c.Now().Sub(began).Microseconds()) / 1000
	facts.MS = &took
	if e.rows != nil {
		offset := any(nil)
		if facts.Offset != nil {
			offset = *facts.Offset
		}
		row := []any{facts.Topic, facts.Partition, offset, facts.Bytes, facts.Level, took}
		if e.o.scheduled() {
			row = append(row, facts.Ticket, facts.Due)
		}
		if e.o.id.Given {
			row = append(row, facts.Duplicate)
		}
		e.rows.Add(row...)
		return e.rows.Flush()
	}
	return e.c.Object(facts, func(w io.Writer) {
		fmt.Fprintf(w, "%s  %s  %s  %.1f ms\n", location, cli.HumanSize(int64(facts.Bytes)), facts.Level, took)
	})
}

// withRefusal adds to an error how long the broker has been refusing messages.
func withRefusal(err error, l *verb.Link) error {
	if since := l.RefusedSince(); since != "" {
		return fmt.Errorf("%w (%s)", err, since)
	}
	return err
}

package produce

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// transaction is the messages of produce --atomic.
type transaction struct {
	o        *produceOptions
	topic    string
	messages []client.Message
	size     int
}

// transactionFacts is the result of produce --atomic.
type transactionFacts struct {
	Records int     `json:"records"`
	Topics  int     `json:"topics"`
	Bytes   int64   `json:"bytes"` // of the values
	MS      float64 `json:"ms"`
}

// readTransaction collects the messages of --atomic: the values, or all lines of standard input. It reads everything
// first, so that invalid input sends nothing.
func readTransaction(ctx context.Context, c *cli.Call, o *produceOptions, values [][]byte, lines bool) (*transaction, error) {
	t := &transaction{o: o, topic: c.Args[0]}
	for _, value := range values {
		if err := t.addPlain(value); err != nil {
			return nil, fmt.Errorf("nothing was sent: %w", err)
		}
	}
	if !lines {
		return t, nil
	}
	in, number := lineReader{raw: o.raw, longest: protocol.MaxMessageBytes}, 1
	var input io.Reader = c.Input(ctx)
	if o.json() {
		in = lineReader{longest: recordjson.MaxLine(txn.MaxBytes)}
		input = &lfEndings{in: input}
	}
	err := in.each(input, func(line []byte) (err error) {
		if o.json() {
			err = t.addJSON(line)
		} else {
			err = t.addPlain(append([]byte{}, line...)) // the reader reuses line; an empty one is no tombstone
		}
		if err == nil {
			number++
		}
		return err
	})
	if err = errors.Join(err, ctx.Err()); err != nil {
		return nil, fmt.Errorf("stopped at line %d of standard input, and nothing was sent: %w", number, err)
	}
	return t, nil
}

// addPlain adds the message for a line or value.
func (t *transaction) addPlain(text []byte) error {
	if t.o.skips(text) {
		return nil
	}
	key, value, err := t.o.split(text)
	if err != nil {
		return err
	}
	return t.add(t.o.message(t.topic, key, value))
}

// addJSON adds the message of a line of JSON input. With --line-topics, it goes to the topic that it names.
func (t *transaction) addJSON(line []byte) error {
	m, blank, err := t.o.jsonMessage(t.topic, line)
	if blank || err != nil {
		return err
	}
	if t.o.lineTopics {
		named := struct{ Topic *string }{&m.Topic}
		if json.Unmarshal(trimJSONLine(line), &named) != nil {
			return errors.New(`"topic" is not a string`)
		}
	}
	// The reader reuses line. A copy of all of it could take far more memory than the message.
	m.Key, m.Value = bytes.Clone(m.Key), bytes.Clone(m.Value)
	for i := range m.Headers {
		m.Headers[i].Value = bytes.Clone(m.Headers[i].Value)
	}
	return t.add(m)
}

// add adds a message to the transaction --count times. It checks the size limit after each copy, so that too much input
// fails before all of it is in memory.
func (t *transaction) add(m client.Message) (err error) {
	var headers protocol.Headers
	for _, h := range m.Headers {
		if headers, err = headers.Append(h.Name, h.Value); err != nil {
			return err
		}
	}
	for range t.o.count {
		t.size += protocol.RecordSize(m.Key, m.Value, headers)
		if err := txn.CheckSize(t.size); err != nil {
			return err
		}
		t.messages = append(t.messages, m)
	}
	return nil
}

// fromOne rewrites the text of an error of SendAtomic for the user. The error names a message by its index in
// t.messages, which starts at 0 and includes the copies of --count, whereas the user counts the given messages from 1.
// A text without an index is returned unchanged.
func (t *transaction) fromOne(text string) string {
	var index int64
	_, named, _ := strings.Cut(text, "transaction: ")
	if _, err := fmt.Sscanf(named, "messages[%d]:", &index); err != nil {
		return text
	}
	_, rest, _ := strings.Cut(named, ":")
	return fmt.Sprintf("message %d:%s", index/t.o.count+1, rest)
}

// send publishes all messages as one transaction and prints a summary. An error says whether nothing was stored or the
// outcome is unknown, so that the user knows whether it is safe to repeat the command.
func (t *transaction) send(ctx context.Context, c *cli.Call, p *client.Producer) error {
	began := c.Now()
	switch err := p.SendAtomic(ctx, t.messages...); {
	case errors.Is(err, protocol.UnknownOutcome):
		return verb.Advised("either all messages were stored or none: "+err.Error(), err)
	case err != nil:
		return verb.Advised("no message was stored: "+t.fromOne(err.Error()), err) // other advice would assume that TOPIC is at fault
	}
	facts := transactionFacts{Records: len(t.messages), MS: float64(c.Now().Sub(began).Microseconds()) / 1000}
	topics := map[string]bool{}
	for _, m := range t.messages {
		topics[m.Topic] = true
		facts.Bytes += int64(len(m.Value))
	}
	facts.Topics = len(topics)
	return c.Object(facts, func(w io.Writer) {
		fmt.Fprintf(w, "%s in %s  %s  atomic  %.1f ms\n", cli.Plural(facts.Records, "message"), cli.Plural(facts.Topics, "topic"), cli.HumanSize(facts.Bytes), facts.MS)
	})
}

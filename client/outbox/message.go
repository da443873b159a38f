package outbox

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
)

// This file writes and reads the column message, which holds a line of the HTTP API's batch route.

var messageFields = []string{"id", "key", "key_base64", "value", "value_base64", "headers", "priority", "lane",
	"at", "delay", "ttl", "max_attempts", "partition"}

// rowPrefix begins every row of this package; see errAmbiguousEncoding.
const rowPrefix = `{"id":`

// encode returns the column for a message that has an ID.
func encode(m client.Message, now time.Time) (line string, err error) {
	if err := m.Validate(now); err != nil {
		return "", err
	}
	if !utf8.ValidString(m.ID) {
		return "", &protocol.Error{Code: protocol.BadRequest, Detail: "the ID is not valid UTF-8"}
	}
	record := protocol.Record{Key: m.Key, Value: m.Value}
	for _, h := range m.Headers {
		if record.Headers, err = record.Headers.Append(h.Name, h.Value); err != nil {
			return "", err
		}
	}
	if m.Delay > 0 {
		m.DeliverAt = now.Add(m.Delay)
	}

	text := recordjson.AppendString([]byte(rowPrefix), []byte(m.ID))
	text = recordjson.AppendContent(append(text, ','), &record)
	if m.Lane != client.Normal {
		text = fmt.Appendf(text, `,"priority":%q`, m.Lane)
	}
	if m.DeliverAt.After(now) {
		text = fmt.Appendf(text, `,"at":%q`, recordjson.TimeText(m.DeliverAt))
	}
	if m.TTL > 0 {
		text = fmt.Appendf(text, `,"ttl":%q`, max(m.TTL, shortestTTL))
	}
	if partition, chosen := m.Partition.Number(); chosen {
		text = fmt.Appendf(text, `,"partition":%d`, partition)
	}
	// Some drivers, such as pgx, would store UTF-8 unconverted in a database that has another encoding.
	line = string(append(text, '}'))
	if escaped := escapeToASCII(line); len(escaped) <= maxRowBytes {
		line = escaped
	}
	if len(line) > maxRowBytes {
		return "", errRowTooLarge(int64(len(line)))
	}
	return line, nil
}

// escapeToASCII writes NUL and all characters beyond ASCII as JSON's escapes.
func escapeToASCII(text string) string {
	escaped := make([]byte, 0, len(text))
	for _, r := range text {
		if r != 0 && r < utf8.RuneSelf {
			escaped = append(escaped, byte(r))
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			escaped = fmt.Appendf(escaped, `\u%04x`, unit)
		}
	}
	return string(escaped)
}

func errRowTooLarge(size int64) error {
	detail := fmt.Sprintf("the row has %d bytes, which is too large for a relay: the limit is %d", size, maxRowBytes)
	return &protocol.Error{Code: protocol.TooLarge, Detail: detail}
}

// shortestTTL is what is left to a message that has expired in the table. It is still published, and its queues
// treat it like any other expired message.
const shortestTTL = time.Millisecond

// decode returns the message of a row, to be published now.
func decode(topic string, r *row, now time.Time) (m client.Message, err error) {
	if r.size > maxRowBytes {
		return m, errRowTooLarge(r.size)
	}
	if r.unreadable != nil {
		return m, r.unreadable
	}
	line := bytes.TrimSpace(r.line)
	if len(line) == 0 {
		return m, errors.New("the message is empty")
	}
	object, err := recordjson.ParseObject(line, messageFields)
	if err != nil {
		return m, err
	}
	if m, err = object.Message(); err != nil {
		return m, err
	}
	m.Topic = topic
	if m.ID == "" {
		m.ID = derivedID(r)
	}
	if err := decodeOptions(&m, object, unixTime(r.created), now); err != nil {
		return m, err
	}
	return m, m.Validate(now)
}

// derivedID is the same for every relay that reads the row. The time tells apart the rows of different databases.
func derivedID(r *row) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %.3f %s", r.seq, r.created, r.line))
	return hex.EncodeToString(sum[:idBytes])
}

// decodeOptions sets the fields that recordjson does not read.
func decodeOptions(m *client.Message, object recordjson.Object, created, now time.Time) error {
	at, atErr := option(object, "at", parse.Time)
	delay, delayErr := option(object, "delay", protocol.ParseDuration)
	ttl, ttlErr := option(object, "ttl", protocol.ParseDuration)
	attempts, attemptsErr := option(object, "max_attempts", numberBetween(1, 1<<16-1))
	partition, partitionErr := option(object, "partition", numberBetween(0, protocol.MaxPartitions-1))
	if err := errors.Join(atErr, delayErr, ttlErr, attemptsErr, partitionErr); err != nil {
		return err
	}

	switch {
	case at != nil && delay != nil:
		return errors.New(`give either "delay" or "at"`)
	case at != nil:
		m.DeliverAt = *at
	case delay != nil && *delay > 0:
		m.DeliverAt = created.Add(*delay)
	}
	if ttl != nil && *ttl > 0 {
		due := created
		if m.DeliverAt.After(due) {
			due = m.DeliverAt
		}
		waited := max(now.Sub(due), 0)
		m.TTL = max(*ttl-waited, shortestTTL)
	}
	if attempts != nil {
		if slices.ContainsFunc(m.Headers, func(h client.Header) bool { return h.Name == client.HeaderMaxAttempts }) {
			return fmt.Errorf(`give either "max_attempts" or the header %s`, client.HeaderMaxAttempts)
		}
		*m = m.WithMaxAttempts(uint16(*attempts))
	}
	if partition != nil {
		m.Partition = client.Partition(uint32(*partition))
	}
	return nil
}

// option parses a field. It returns nil if the field is missing or null.
func option[T any](object recordjson.Object, name string, parseText func(string) (T, error)) (*T, error) {
	text, err := recordjson.Bytes(object.Get(name))
	if err != nil {
		return nil, fmt.Errorf("%q: %w", name, err)
	}
	if text == nil {
		return nil, nil
	}
	value, err := parseText(string(text))
	if err != nil {
		return nil, fmt.Errorf("%q: %w", name, err)
	}
	return &value, nil
}

func numberBetween(lowest, highest uint64) func(string) (uint64, error) {
	return func(text string) (uint64, error) {
		n, err := strconv.ParseUint(text, 10, 64)
		if err != nil || n < lowest || n > highest {
			return 0, fmt.Errorf("%.40s is not a whole number from %d to %d", text, lowest, highest)
		}
		return n, nil
	}
}

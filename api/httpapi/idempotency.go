package httpapi

import (
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/protocol"
)

const idempotencyKey = "Idempotency-Key"

// requestID returns the request's Idempotency-Key, or "" if it has none. The key may be bare or a quoted string.
func requestID(h http.Header) (string, error) {
	values := h[idempotencyKey]
	if len(values) == 0 {
		return "", nil
	}
	if len(values) > 1 {
		return "", badRequest("%s: given twice", idempotencyKey)
	}
	id := values[0]
	if unquoted, err := strconv.Unquote(id); err == nil && strings.HasPrefix(id, `"`) {
		id = unquoted
	}
	if err := recordjson.CheckID(id); err != nil {
		return "", badRequest("%s: %v", idempotencyKey, err)
	}
	return id, nil
}

// identify gives the message an ID, unless id is empty. The ID becomes the first header, and replaces an ID header that
// was copied from an earlier message.
func (m *newMessage) identify(id string) error {
	if id == "" {
		return nil
	}
	if err := recordjson.CheckID(id); err != nil {
		return badRequest("%s with the line number: %v", idempotencyKey, err)
	}
	headers, err := make(protocol.Headers, 0, 3+len(protocol.IDHeader)+len(id)+len(m.headers)).Append(protocol.IDHeader, []byte(id))
	for name, value, rest, ok := m.headers.Next(); ok && err == nil; name, value, rest, ok = rest.Next() {
		if string(name) != protocol.IDHeader {
			headers, err = headers.Append(string(name), value)
		}
	}
	m.id, m.headers = id, headers
	return err
}

// conflict is the error of a message whose ID belongs to the message at first.
func (p *publication) conflict(m *newMessage, first result, cancelled bool) error {
	e := client.IDConflictError{ID: m.id, First: client.Ack{Topic: p.topic, Partition: *first.Partition, Ticket: first.Ticket, Cancelled: cancelled}}
	if first.Offset != nil {
		e.First.Offset = *first.Offset
	}
	return e.Unwrap()
}

func describeIdempotencyKey(_ *generator, op *operation) {
	op.Parameters = append(op.Parameters, parameter{Name: idempotencyKey, In: "header", Schema: &schema{Type: "string"},
		Description: fmt.Sprintf("The message's ID, at most %d bytes. A repeat within the topic's id_window is not stored again and gets the first position. "+
			"Each partition has its own IDs. Within one, the ID of a cancelled message gets 422, as does one that is reused for another key, value or headers; in another partition it is new. "+
			"In a batch, line N without an id gets the ID KEY#N.", protocol.MaxID)})
}

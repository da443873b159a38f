package httpapi

import (
	"bytes"
	"encoding/json"
	"reflect"
)

// withContent is a message in a JSON response: the fields of T, followed by its key, value and headers. Those three are
// encoded separately, because they may be large and need not be UTF-8.
type withContent[T any] struct {
	fields  T
	content messageLines // from recordjson.AppendContent; empty = the message cannot be read
}

// appendTo appends the message as one JSON object. It encodes the fields, and replaces their closing brace with the
// content.
func (w *withContent[T]) appendTo(out *messageLines) error {
	fields, err := json.Marshal(&w.fields) // a value would be copied to the heap twice
	out.text = append(out.text, fields...)
	if err == nil && w.content.size() > 0 {
		out.text[len(out.text)-1] = ','
		out.join(&w.content)
		out.text = append(out.text, '}')
	}
	return err
}

// MarshalJSON is for a message outside a contentList.
func (w withContent[T]) MarshalJSON() ([]byte, error) {
	var out messageLines
	var text bytes.Buffer
	err := w.appendTo(&out)
	if err == nil {
		err = out.writeTo(&text)
	}
	return text.Bytes(), err
}

func (withContent[T]) schema(g *generator) *schema { return g.withContentSchema(reflect.TypeFor[T]()) }

// contentList is a response whose first field is a list of messages. It encodes itself, because encoding/json would
// make three copies of each encoded value, outside the budget.
type contentList interface{ encode() (messageLines, error) }

// encodeList encodes a response whose first field is list. It encodes the response with an empty list, and inserts the
// messages between the brackets. Their content is moved, so the response can be encoded only once.
func encodeList[T any](response contentList, list *[]withContent[T]) (out messageLines, err error) {
	messages := *list
	*list = []withContent[T]{}
	frame, err := json.Marshal(response)
	if err != nil {
		return out, err
	}
	const usualFields = 256 // bytes
	size, at := len(frame)+1, bytes.IndexByte(frame, '[')+1
	for i := range messages {
		size += usualFields + len(messages[i].content.text)
	}
	out.text = append(make([]byte, 0, size), frame[:at]...)
	for i := range messages {
		if i > 0 {
			out.text = append(out.text, ',')
		}
		if err := messages[i].appendTo(&out); err != nil {
			return out, err
		}
		messages[i].content = messageLines{}
	}
	out.text = append(append(out.text, frame[at:]...), '\n')
	return out, nil
}

func (r received) encode() (messageLines, error)          { return encodeList(&r, &r.Messages) }
func (l queuedMessageList) encode() (messageLines, error) { return encodeList(&l, &l.Messages) }
func (l deadLetterList) encode() (messageLines, error)    { return encodeList(&l, &l.Letters) }
func (l cronList) encode() (messageLines, error)          { return encodeList(&l, &l.Schedules) }
func (b settledBatch) encode() (messageLines, error)      { return encodeList(&b, &b.Messages) }

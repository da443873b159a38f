package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"sync"

	"github.com/millrace-mq/millrace/protocol"
)

var (
	errNull      = errors.New("the value is null")
	errTombstone = errors.New("it is a tombstone, which only a codec of a pointer type accepts")
)

// Codec publishes and handles messages whose values have the type T. The zero Codec uses encoding/json:
//
//	var orders client.Codec[Order]
//	m, err := orders.Message("orders", key, order)
//	err = q.Work(ctx, 8, orders.Handler(func(ctx context.Context, d *client.Delivery, o Order) error { … }))
//
// Its handlers make a value that cannot be decoded a dead letter at once. Decoded values may be kept.
type Codec[T any] struct {
	encode func(T) ([]byte, error)
	decode func([]byte) (T, error)
}

// NewCodec returns a Codec for another format than JSON. Both functions must be safe for concurrent use, and decode may
// keep its argument.
func NewCodec[T any](encode func(T) ([]byte, error), decode func([]byte) (T, error)) Codec[T] {
	// A missing function must not mean JSON, which the other one would not match.
	if encode == nil {
		encode = func(T) ([]byte, error) { return nil, errors.New("the codec has no function to encode") }
	}
	if decode == nil {
		decode = func([]byte) (zero T, _ error) { return zero, errors.New("the codec has no function to decode") }
	}
	return Codec[T]{encode: encode, decode: decode}
}

// Message returns a message with an encoded value, which is never a tombstone.
//
// Errors: protocol.BadRequest, with the encoder's error.
func (c Codec[T]) Message(topic string, key []byte, value T) (Message, error) {
	encode := c.encode
	if encode == nil {
		encode = encodeJSON[T]
	}
	encoded, err := encode(value)
	if err != nil {
		refusal := &protocol.Error{Code: protocol.BadRequest, Detail: "cannot encode " + reflect.TypeFor[T]().String()}
		return Message{}, fmt.Errorf("%w: %w", refusal, err)
	}
	if encoded == nil { // Protobuf, for one, has values without bytes
		encoded = []byte{}
	}
	return Message{Topic: topic, Key: key, Value: encoded}, nil
}

// Decode returns the value of a record. A tombstone is nil if T is a pointer, and otherwise an error.
func (c Codec[T]) Decode(rec *Record) (T, error) {
	value, err := c.decodeValue(rec.Value)
	if err != nil {
		var zero T
		return zero, fmt.Errorf("client: cannot decode %s/%d@%d as %v: %w",
			rec.Topic, rec.Partition, rec.Offset, reflect.TypeFor[T](), err)
	}
	return value, nil
}

// decodeForHandler is Decode with a short error. A dead letter has the address already, and lists cut its reason.
func (c Codec[T]) decodeForHandler(rec *Record) (T, error) {
	value, err := c.decodeValue(rec.Value)
	if err != nil {
		return value, fmt.Errorf("cannot decode: %w", err)
	}
	return value, nil
}

func (c Codec[T]) decodeValue(b []byte) (value T, err error) {
	defer func() { // one message must not stop every reader of its topic
		if cause := recover(); cause != nil {
			err = fmt.Errorf("panic: %v", cause)
		}
	}()
	switch {
	case b == nil && reflect.TypeFor[T]().Kind() == reflect.Pointer:
		return value, nil
	case b == nil:
		return value, errTombstone
	case c.decode == nil:
		return decodeJSON[T](b)
	}
	return c.decode(bytes.Clone(b)) // the value may refer to the bytes, and readers reuse theirs
}

func encodeJSON[T any](value T) ([]byte, error) {
	b, err := json.Marshal(&value) // the pointer has the methods that decodeJSON's has
	if err == nil && isUnwantedNull[T](b) {
		return nil, errNull
	}
	return b, err
}

func decodeJSON[T any](b []byte) (value T, err error) {
	if isUnwantedNull[T](b) {
		return value, errNull
	}
	err = json.Unmarshal(b, &value)
	return value, err
}

// isUnwantedNull reports whether b is a null that would pass for a zero value, or for a tombstone.
func isUnwantedNull[T any](b []byte) bool {
	if string(bytes.TrimSpace(b)) != "null" {
		return false
	}
	kind := reflect.TypeFor[T]().Kind()
	return kind != reflect.Slice && kind != reflect.Map && kind != reflect.Interface
}

// Handler returns a handler for Queue.Work that passes each job's value to handle.
func (c Codec[T]) Handler(handle func(ctx context.Context, d *Delivery, value T) error) Handler {
	if handle == nil {
		return nil // for Work to refuse
	}
	return func(ctx context.Context, d *Delivery) error {
		value, err := c.decodeForHandler(&d.Record)
		if err != nil {
			return Dead(err)
		}
		return handle(ctx, d, value)
	}
}

// SetHandler returns a handler for Queue.WorkMany, in which values[i] is the value of set[i].
func (c Codec[T]) SetHandler(handle func(ctx context.Context, set []*Delivery, values []T) error) SetHandler {
	if handle == nil {
		return nil // for WorkMany to refuse
	}
	return func(ctx context.Context, set []*Delivery) error {
		decoded := make([]*Delivery, 0, len(set))
		values := make([]T, 0, len(set))
		var letters sync.WaitGroup
		for _, d := range set {
			value, err := c.decodeForHandler(&d.Record)
			if err != nil {
				letters.Go(func() {
					_ = d.Dead(ctx, err.Error()) // a settlement that fails becomes the job's result
				})
				continue
			}
			decoded = append(decoded, d)
			values = append(values, value)
		}
		letters.Wait()
		if len(decoded) == 0 {
			return nil
		}
		return handle(ctx, decoded, values)
	}
}

// GroupHandler returns a handler for Group.Work and Group.WorkMany, in which values[i] is the value of records[i]. It
// first makes dead letters of the records that cannot be decoded, and passes on the others.
func (c Codec[T]) GroupHandler(handle func(ctx context.Context, records []*Record, values []T) error) GroupHandler {
	if handle == nil {
		return nil // for Work to refuse
	}
	return func(ctx context.Context, records []*Record) error {
		decoded := make([]*Record, 0, len(records))
		values := make([]T, 0, len(records))
		failed := map[*Record]error{}
		for _, rec := range records {
			value, err := c.decodeForHandler(rec)
			if err != nil {
				failed[rec] = err
				continue
			}
			decoded = append(decoded, rec)
			values = append(values, value)
		}
		call := GroupCallOf(ctx)
		if err := call.Dead(ctx, failed); err != nil {
			return err
		}
		if storesOffsets := len(call.Keys) > 0; len(decoded) == 0 && len(failed) > 0 && !storesOffsets {
			return nil
		}
		return handle(ctx, decoded, values)
	}
}

// Table is [Client.Table] with decoded values. A key whose latest value cannot be decoded is missing, and listed by
// [Table.Undecodable].
func (c Codec[T]) Table(ctx context.Context, from *Client, topic string) (*Table[T], error) {
	return openTable[T](ctx, from, topic, c.Decode)
}

package kafka

import (
	"fmt"
	"reflect"
	"sync"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// kmsg refuses a count that the remaining bytes cannot hold. A count that they can hold still makes it allocate up to
// expansion times the size of the request, because an element of two bytes becomes a struct, and a tagged field a map.
const (
	expansion    = 128
	smallRequest = 4 << 10  // bytes that are decoded without reserving their expansion
	maxItems     = 64 << 10 // elements of all lists of a request, and its tagged fields
	itemSize     = 256      // bytes that are reserved for one of them and for its part of the response
)

var errTooManyItems = fmt.Errorf("the request has more than %d topics, partitions and other items", maxItems)

// decode decodes a request's body into x.q. Decoding can allocate many times the size of the body, so for a large
// request an upper bound is reserved from the memory budget first. Afterwards the reservation is corrected to the
// actual number of items, and a request with too many is refused.
func (x *exchange) decode(body []byte) error {
	ctx, reserved := x.conn.closing, 0
	if q, ok := x.q.(*kmsg.ProduceRequest); ok {
		// Most of a Produce request is records, which are not decoded here. So its items are counted beforehand.
		items, err := countProduce(q, body)
		if err != nil {
			return err
		}
		if err := x.reserve(ctx, items*itemSize); err != nil {
			return err
		}
		return q.ReadFrom(body)
	}
	if len(body) > smallRequest {
		reserved = len(body) * expansion
		if err := x.reserve(ctx, reserved); err != nil {
			return err
		}
	}
	if err := x.q.ReadFrom(body); err != nil {
		return err
	}
	// Count the decoded items: the entries of all lists, and the tagged fields.
	items := 0
	walk(reflect.ValueOf(x.q).Elem(), func(v reflect.Value, s *shape) {
		for _, i := range s.lists {
			items += v.Field(i).Len()
		}
		if s.tags >= 0 {
			items += tagItems * v.Field(s.tags).Addr().Interface().(*kmsg.Tags).Len()
		}
	})
	if items > maxItems {
		return errTooManyItems
	}
	if more := items*itemSize - reserved; more > 0 {
		return x.reserve(ctx, more)
	}
	x.unreserve(reserved - items*itemSize)
	return nil
}

// tagItems is how many items an unknown tagged field counts as.
const tagItems = 2

// countProduce counts the items of a Produce request without allocating, because it may be too large to decode on trust.
func countProduce(q *kmsg.ProduceRequest, body []byte) (items int, err error) {
	b, compact := kbin.Reader{Src: body}, q.IsFlexible()
	// length reads the length of a string, of bytes or of a list, and returns 0 for null. In the old encoding, a string
	// has a short length of 16 bits.
	length := func(short bool) int {
		switch {
		case compact:
			return max(int(b.Uvarint())-1, 0)
		case short:
			return max(int(b.Int16()), 0)
		}
		return max(int(b.Int32()), 0)
	}
	// each counts n entries as weight items apiece, and reads them until the limit is exceeded or the body ends.
	each := func(n, weight int, read func()) {
		for items += n * weight; n > 0 && items <= maxItems && b.Ok(); n-- {
			read()
		}
	}
	tags := func() {
		if compact {
			each(int(b.Uvarint()), tagItems, func() { b.Uvarint(); b.Span(int(b.Uvarint())) })
		}
	}
	if q.Version >= 3 {
		b.Span(length(true)) // the transactional ID
	}
	b.Span(6) // acks and the timeout
	// Walk over the topics, and the partitions of each.
	each(length(false), 1, func() {
		b.Span(length(true)) // the topic
		each(length(false), 1, func() {
			b.Span(4) // the partition
			b.Span(length(false))
			tags()
		})
		tags()
	})
	tags()
	if items > maxItems {
		return 0, errTooManyItems
	}
	return items, b.Complete()
}

// shape has the indexes of some fields of one of kmsg's structs; -1 for one that it lacks.
type shape struct {
	lists     []int         // all slices except bytes
	nested    []nestedField // structs, pointers to them and slices of them
	tags      int
	errorCode int
}

type nestedField struct {
	index int
	shape func() *shape // of its structs
}

var shapes sync.Map // reflect.Type to *shape

// shapeOf finds the lists, nested structs, tagged fields and error code of one of kmsg's struct types. The result is
// cached, because walk needs it for every request and response.
func shapeOf(t reflect.Type) *shape {
	if s, ok := shapes.Load(t); ok {
		return s.(*shape)
	}
	s := &shape{tags: -1, errorCode: -1}
	for i := range t.NumField() {
		f := t.Field(i)
		inner := f.Type
		if inner.Kind() == reflect.Slice || inner.Kind() == reflect.Pointer {
			inner = inner.Elem()
		}
		if f.Type.Kind() == reflect.Slice && inner.Kind() != reflect.Uint8 {
			s.lists = append(s.lists, i)
		}
		switch {
		case f.Type == reflect.TypeFor[kmsg.Tags]():
			s.tags = i
		case f.Name == "ErrorCode":
			s.errorCode = i
		case inner.Kind() == reflect.Struct:
			s.nested = append(s.nested, nestedField{i, sync.OnceValue(func() *shape { return shapeOf(inner) })})
		}
	}
	shapes.Store(t, s)
	return s
}

// walk visits every struct of a request or a response.
func walk(v reflect.Value, visit func(reflect.Value, *shape)) {
	shapeOf(reflect.Indirect(v).Type()).walk(v, visit)
}

// walk visits the structs of shape s in v, and those within them.
func (s *shape) walk(v reflect.Value, visit func(reflect.Value, *shape)) {
	switch v.Kind() {
	case reflect.Pointer:
		s.walk(v.Elem(), visit)
	case reflect.Slice:
		for i := range v.Len() {
			s.walk(v.Index(i), visit)
		}
	case reflect.Struct:
		visit(v, s)
		for _, f := range s.nested {
			f.shape().walk(v.Field(f.index), visit)
		}
	}
}

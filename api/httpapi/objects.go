package httpapi

import (
	"encoding/json"
	"reflect"
	"strings"

	"github.com/millrace-mq/millrace/client/recordjson"
)

// objects is an array whose elements are decoded one at a time, so that an invalid one fails alone.
type objects[T any] []json.RawMessage

func (objects[T]) schema(g *generator) *schema { return g.schemaOf(reflect.TypeFor[[]T]()) }

// UnmarshalJSON splits the array.
func (list *objects[T]) UnmarshalJSON(raw []byte) error {
	return (*atomicMessages)(list).UnmarshalJSON(raw)
}

// objectDecoder decodes JSON objects into a struct without embedded fields, and refuses unknown and repeated names.
type objectDecoder[T any] struct {
	names []string // of T's fields in order, and then of those that the caller reads itself
}

func newObjectDecoder[T any](otherNames ...string) objectDecoder[T] {
	var names []string
	for _, f := range reflect.VisibleFields(reflect.TypeFor[T]()) {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		names = append(names, name)
	}
	return objectDecoder[T]{append(names, otherNames...)}
}

// decode sets the fields of into from the JSON object in text. It also returns the parsed object, from which the caller
// reads the names that are not fields of T.
func (d objectDecoder[T]) decode(text []byte, into *T) (recordjson.Object, error) {
	object, err := recordjson.ParseObject(text, d.names)
	if err != nil {
		return nil, badRequest("%.500v", err)
	}
	fields := reflect.ValueOf(into).Elem()
	for i, name := range d.names[:fields.NumField()] {
		raw := object.Get(name)
		if raw == nil {
			continue
		}
		if err := setJSON(fields.Field(i), raw); err != nil {
			return nil, badRequest("%q: %.500v", name, err)
		}
	}
	return object, nil
}

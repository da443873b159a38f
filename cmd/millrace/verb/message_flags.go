package verb

import (
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/protocol/flow"
)

// This file has the flags that give the parts of a message.

// Text is a string flag that distinguishes unset from empty.
type Text struct {
	Value string
	Given bool
}

// Set keeps the text.
func (t *Text) Set(text string) error {
	t.Value, t.Given = text, true
	return nil
}

// String returns the text.
func (t *Text) String() string { return t.Value }

// Headers collects NAME:VALUE and NAME=VALUE.
type Headers []client.Header

// Set adds a header.
func (h *Headers) Set(text string) error {
	name, value, err := manage.ParseHeader(text)
	if err != nil {
		return err
	}
	if err := flow.CheckHeader(name, []byte(value)); err != nil {
		return err
	}
	*h = append(*h, client.Header{Name: name, Value: []byte(value)})
	return nil
}

// String is empty: there is no default.
func (h *Headers) String() string { return "" }

// Lane is a priority.
type Lane client.Lane

// Set parses the name of a lane.
func (l *Lane) Set(text string) error {
	lane, err := recordjson.ParseLane(text)
	if err != nil {
		return err
	}
	*l = Lane(lane)
	return nil
}

// String names the lane.
func (l *Lane) String() string { return client.Lane(*l).String() }

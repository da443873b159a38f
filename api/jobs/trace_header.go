package jobs

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// Header is one way to split a text into the name and the value of a header.
type Header struct{ Name, Value string }

// SplitHeader returns what NAME:VALUE or NAME=VALUE can mean, since names and values may contain both separators. The split
// at the preferred one comes first. The list is empty if text has neither form.
func SplitHeader(text, preferred string) (list []Header) {
	add := func(name, value string) {
		if h := (Header{name, value}); !slices.Contains(list, h) {
			list = append(list, h)
		}
	}
	for _, separator := range []string{preferred, ":", "="} {
		name, value, found := strings.Cut(text, separator)
		switch {
		case found && separator == ":":
			add(name, value)
			add(name, strings.TrimPrefix(value, " ")) // as produce -H does
		case found && name != "":
			add(name, value)
		}
	}
	tooLong := func(h Header) bool { return len(h.Name) > protocol.MaxHeaderName }
	if possible := slices.DeleteFunc(slices.Clone(list), tooLong); len(possible) > 0 {
		return possible
	}
	return list // the broker refuses these, and names the limit
}

// FindHeader decides which header the trace searches for, when the user's text can be split into name and value in
// several ways; see SplitHeader. It takes the first split that some message has. The last one is taken without a test,
// since the trace itself shows whether it matches.
func (t *Trace) FindHeader(ctx context.Context, cl *client.Client, view *manage.Availability, headers []Header) error {
	errFound := errors.New("found")
	for i, h := range headers {
		t.Ask.Kind, t.Ask.Name, t.Ask.Value = protocol.TraceHeader, h.Name, h.Value
		if i == len(headers)-1 {
			break
		}
		err := t.Each(ctx, cl, view, nil, func(*History) error { return errFound })
		if errors.Is(err, errFound) {
			break
		}
		if err != nil {
			return err
		}
	}
	return nil
}

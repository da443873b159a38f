package main

import (
	"bytes"
	"fmt"
)

// usualSeparators are those of the files that spreadsheets and databases export.
const usualSeparators = ",;\t"

// keySplitter takes the keys of --split-key from lines, and refuses each sign that the input has another separator.
type keySplitter struct {
	separators [][]byte // the first that a line contains splits it; none without --split-key
	anyKey     bool     // of --raw
}

// split returns the key and the value of a line. Without --split-key, the line is the value.
func (s *keySplitter) split(line []byte) (key, value []byte, err error) {
	if len(s.separators) == 0 {
		return nil, line, nil
	}
	for _, separator := range s.separators {
		if key, value, found := bytes.Cut(line, separator); found {
			return key, value, s.checkKey(key)
		}
	}
	return nil, nil, fmt.Errorf("%.60q lacks the separator %q of --split-key", line, s.separators[0])
}

// checkKey refuses a key that seems to be several columns, or a part of a quoted one.
func (s *keySplitter) checkKey(key []byte) error {
	switch i := bytes.IndexAny(key, usualSeparators); {
	case s.anyKey:
		return nil
	case i >= 0:
		return fmt.Errorf("the key %.60q contains %q; give that to --split-key if it separates the columns, or accept such keys with --raw", key, key[i:i+1])
	case bytes.HasPrefix(key, []byte(`"`)):
		return fmt.Errorf("the key %#.60q begins with a quote, which --split-key does not interpret; use --input json, or accept such keys with --raw", key)
	}
	return nil
}

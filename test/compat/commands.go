package compat

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
)

// sharedFlag matches a flag in the text of help, which alone shows those that all commands share.
var sharedFlag = regexp.MustCompile(`(?m)^  (?:(-\w), )?(--[\w-]+)( [A-Z])?`)

// Commands lists the commands and flags of a binary, which it runs in the empty directory dir.
func Commands(binary, dir string) (Listing, error) {
	help := func(args ...string) (string, error) {
		got, err := run(binary, dir, nil, "", append([]string{"help", "-q"}, args...)...)
		if err == nil && got.exit != 0 {
			err = fmt.Errorf("help %v: %s", args, got.stderr)
		}
		return got.stdout, err
	}
	l := Listing{}
	text, err := help("health")
	if err != nil {
		return nil, err
	}
	for _, m := range sharedFlag.FindAllStringSubmatch(text, -1) {
		for name := range strings.FieldsSeq(m[1] + " " + m[2]) {
			l.add("shared flag %s takes a value: %t", name, m[3] != "")
		}
	}
	if text, err = help("-o", "json"); err != nil {
		return nil, err
	}
	for rows := json.NewDecoder(strings.NewReader(text)); ; {
		var c struct {
			Command           string
			Offline, Settings bool
			Flags             []struct {
				Names             []string
				Argument, Default string
			}
		}
		if err := rows.Decode(&c); errors.Is(err, io.EOF) {
			return l, nil
		} else if err != nil {
			return nil, err
		}
		text, err := help(append(strings.Fields(c.Command), "-o", "json")...)
		if err != nil {
			return nil, err
		}
		if err := json.Unmarshal([]byte(text), &c); err != nil {
			return nil, fmt.Errorf("help %s: %w", c.Command, err)
		}
		l.add("command %s", c.Command)
		if !c.Offline {
			l.add("command %s: takes the flags that reach a broker", c.Command)
		}
		if c.Settings {
			l.add("command %s: takes configuration keys as flags", c.Command)
		}
		for _, f := range c.Flags {
			for _, name := range f.Names {
				l.add("command %s: flag %s takes a value: %t, default %q", c.Command, name, f.Argument != "", f.Default)
			}
		}
	}
}

package cli

import (
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/internal/parse"
)

// quantity is a flag whose text a parser of package config reads.
type quantity[T int64 | time.Duration] struct {
	value  *T
	parse  func(string) (T, error)
	format func(T) string
}

// Set parses the flag's text.
func (q *quantity[T]) Set(text string) (err error) {
	*q.value, err = q.parse(text)
	return err
}

// String returns the value as the flag takes it.
func (q *quantity[T]) String() string {
	if q.value == nil { // package flag calls String on the zero value
		return ""
	}
	return q.format(*q.value)
}

// SizeVar registers a size flag: 4096, 64KiB, 1GB.
func SizeVar(fs *flag.FlagSet, p *int64, name string, value int64, usage string) {
	*p = value
	fs.Var(&quantity[int64]{p, parse.Size, config.FormatSize}, name, usage)
}

// CountVar registers a count flag: 1000, 1_000_000, 1M.
func CountVar(fs *flag.FlagSet, p *int64, name string, value int64, usage string) {
	*p = value
	fs.Var(&quantity[int64]{p, parse.Count, func(n int64) string { return fmt.Sprint(n) }}, name, usage)
}

// DurationVar registers a duration flag: 250ms, 30s, 7d, 0.
func DurationVar(fs *flag.FlagSet, p *time.Duration, name string, value time.Duration, usage string) {
	*p = value
	fs.Var(&quantity[time.Duration]{p, parse.Duration, parse.FormatDuration}, name, usage)
}

// boolFlag is a boolean flag of package flag that also takes yes, no, on and off.
type boolFlag struct{ flag.Getter }

// Set parses the flag's text.
func (b boolFlag) Set(text string) error {
	on, err := parse.Bool(text)
	if err != nil {
		return err
	}
	return b.Getter.Set(strconv.FormatBool(on))
}

// IsBoolFlag lets the flag stand without a value.
func (boolFlag) IsBoolFlag() bool { return true }

// useBoolParser makes a standard boolean flag accept the same words as the configuration, such as yes and off. Other
// flags, and one that is already converted, are left alone.
func useBoolParser(f *flag.Flag) {
	if _, done := f.Value.(boolFlag); done || !isBoolFlag(f) {
		return
	}
	if value, ok := f.Value.(flag.Getter); ok {
		f.Value = boolFlag{value}
	}
}

// choice is a flag with a fixed set of values.
type choice struct {
	value   string
	choices []string
}

// Set accepts one of the choices, either exactly or in the normalized spelling of parse.Word. The error for anything
// else suggests the nearest choice.
func (c *choice) Set(text string) error {
	i := slices.Index(c.choices, text)
	if i < 0 {
		i = slices.Index(c.choices, parse.Word(text))
	}
	if i < 0 {
		return fmt.Errorf("not one of %s%s", strings.Join(c.choices, ", "), Suggestion(text, c.choices, ""))
	}
	c.value = c.choices[i]
	return nil
}

// Choices lists the words.
func (c *choice) Choices() []string { return c.choices }

// String returns the word.
func (c *choice) String() string { return c.value }

// ChoiceVar registers a flag with a fixed set of values. The first is the default.
func ChoiceVar(fs *flag.FlagSet, name, value, usage string, others ...string) *string {
	c := &choice{value, append([]string{value}, others...)}
	fs.Var(c, name, usage)
	return &c.value
}

// List is a flag that can be repeated.
type List []string

// Set implements flag.Value.
func (l *List) Set(text string) error {
	*l = append(*l, text)
	return nil
}

// String implements flag.Value.
func (l *List) String() string { return strings.Join(*l, ",") }

package backup

import (
	"flag"
	"strings"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

// perSecond is a size flag whose value may end in /s.
type perSecond struct{ flag.Value }

// Set parses the size.
func (p perSecond) Set(text string) error {
	if size, unit, _ := strings.Cut(text, "/"); strings.EqualFold(strings.TrimSpace(unit), "s") {
		text = size
	}
	return p.Value.Set(text)
}

// rateVar registers --rate, in bytes per second.
func rateVar(fs *flag.FlagSet, rate *int64, usage string) {
	perSecondVar(fs, rate, "rate", 0, usage)
}

// perSecondVar registers a flag in bytes per second.
func perSecondVar(fs *flag.FlagSet, rate *int64, name string, value int64, usage string) {
	cli.SizeVar(fs, rate, name, value, usage)
	f := fs.Lookup(name)
	f.Value = perSecond{f.Value}
}

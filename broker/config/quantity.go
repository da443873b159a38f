package config

import (
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/internal/parse"
)

type unit struct {
	name   string
	factor int64
}

// FormatSize writes n so that parse.Size reads the same number, with the
// largest binary unit that divides it.
func FormatSize(n int64) string {
	for _, u := range []unit{{"TiB", tib}, {"GiB", gib}, {"MiB", mib}, {"KiB", kib}} {
		if n != 0 && n%u.factor == 0 {
			return strconv.FormatInt(n/u.factor, 10) + u.name
		}
	}
	return strconv.FormatInt(n, 10)
}

func formatNanoseconds(n int64) string { return parse.FormatDuration(time.Duration(n)) }

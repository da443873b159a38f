package verb

import (
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
)

// NoteTime shows which time a position was understood as, before a command asks for confirmation. The distance from
// now exposes a wrong zone.
func NoteTime(c *cli.Call, p protocol.Position) {
	text := manage.TimeOf(p)
	if text == "" {
		return
	}
	if age := c.Now().Sub(time.Unix(0, int64(p.Value))); age >= 0 {
		c.Notice("the position is %s (%s ago)", text, cli.HumanSpan(age))
	} else {
		c.Notice("the position is %s (in %s)", text, cli.HumanSpan(-age))
	}
}

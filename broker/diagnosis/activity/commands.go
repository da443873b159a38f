package activity

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/internal/display"
)

// Command is a command that a diagnosis quotes. The console shows a link in its place.
type Command struct {
	Name string `json:"name" doc:"health, cron ls, dlq ls, jobs flows or queues rewind. A later release may add names."`
	Text string `json:"text" doc:"As it stands in the diagnosis."`
}

func (s Subject) deadLettersCommand() string {
	return fmt.Sprintf("millrace dlq ls %s --queue %s", s.Topic, display.ShellWord(s.Queue))
}

func (s Subject) flowsCommand() string {
	return fmt.Sprintf("millrace jobs flows %s %s", display.ShellWord(cmp.Or(s.Queue, "QUEUE")), s.Topic)
}

func (s Subject) withdrawalCommand() string {
	return fmt.Sprintf("millrace queues rewind %s %s --withdraw", s.Topic, display.ShellWord(s.Queue))
}

// commandsIn returns the commands that a diagnosis of the subject quotes.
func (s Subject) commandsIn(diagnosis string) (quoted []Command) {
	for _, c := range []Command{
		{"health", "millrace health"},
		{"cron ls", "millrace cron ls"},
		{"dlq ls", s.deadLettersCommand()},
		{"jobs flows", s.flowsCommand()},
		{"queues rewind", s.withdrawalCommand()},
	} {
		if strings.Contains(diagnosis, c.Text) {
			quoted = append(quoted, c)
		}
	}
	return quoted
}

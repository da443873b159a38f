package queues

import (
	"context"
	"flag"
	"fmt"
	"io"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
)

// Pause is the command queues pause.
var Pause = cli.Command{
	Name:    "subs pause",
	Args:    "TOPIC QUEUE",
	MinArgs: 2, MaxArgs: 2,
	Summary: "Stop delivering a queue's messages",
	Help: "No message is leased until queues resume, in any partition and also after a restart. Consumers stay connected and can " +
		"settle the messages that they hold. Publishing continues, and messages still expire.",
	Prepare:  `millrace topics create emails; millrace queues create emails mailer`,
	Examples: "millrace queues pause emails mailer # workers finish what they hold, then wait",
	Setup:    func(*flag.FlagSet) cli.RunFunc { return setPaused(true) },
}

// Resume is the command queues resume.
var Resume = cli.Command{
	Name:    "subs resume",
	Args:    "TOPIC QUEUE",
	MinArgs: 2, MaxArgs: 2,
	Summary:  "Deliver a paused queue's messages again",
	Help:     "Succeeds also if the queue is not paused.",
	Prepare:  `millrace topics create emails; millrace queues create emails mailer; millrace queues pause emails mailer`,
	Examples: "millrace queues resume emails mailer # waiting workers continue",
	Setup:    func(*flag.FlagSet) cli.RunFunc { return setPaused(false) },
}

// pauseFacts is what "queues pause" and "queues resume" did.
type pauseFacts struct {
	Topic        string `json:"topic"`
	Subscription string `json:"subscription"`
	Paused       bool   `json:"paused"`
}

// setPaused returns the function that runs queues pause if paused is set, and otherwise queues resume.
func setPaused(paused bool) cli.RunFunc {
	change, done := (*client.Client).ResumeSubscription, "resumed"
	if paused {
		change, done = (*client.Client).PauseSubscription, "paused"
	}
	return func(ctx context.Context, c *cli.Call) error {
		topic, name := c.Args[0], c.Args[1]
		return verb.WithClient(ctx, c, func(cl *client.Client) error {
			if err := change(cl, ctx, topic, name); err != nil {
				return verb.AdviseSubscription(topic, name, err)
			}
			return c.Object(pauseFacts{topic, name, paused}, func(w io.Writer) { fmt.Fprintf(w, "%s %s of %s\n", done, name, topic) })
		})
	}
}

package verb

import (
	"cmp"
	"context"
	"errors"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// This file asks a broker what is wrong with it, for the commands that show that.

// Problems lists what is wrong with a broker, in the words of /healthz. stats has the broker's counters, and the list
// is requested only if these count a problem.
func Problems(ctx context.Context, cl *client.Client, stats map[string]uint64) ([]string, error) {
	var reply adminwire.HealthReply
	if stats["problems"] > 0 {
		if err := raw.Of(cl).Ask(ctx, protocol.OpHealth, "", &adminwire.Health{}, &reply); err != nil {
			return nil, err
		}
	}
	list := []string{}
	for _, p := range reply.Problems {
		list = append(list, p.Text)
	}
	return list, nil
}

// Topics is the health of the topics that the user may describe.
type Topics struct {
	Problems []adminwire.HealthProblem
	States   map[string]string // of the topics that are not ok
}

// State returns the most serious problem state of a topic, or "ok" if it has none.
func (t *Topics) State(topic string) string { return cmp.Or(t.States[topic], "ok") }

// AskTopics asks for the health of one topic, or of all if topic is empty, and collects all pages of the answer.
func AskTopics(ctx context.Context, cl *client.Client, topic string) (Topics, error) {
	t := Topics{States: map[string]string{}}
	for ask := (adminwire.Health{Topic: topic}); ; {
		var page adminwire.HealthReply
		err := raw.Of(cl).Ask(ctx, protocol.OpHealth, "", &ask, &page)
		if err != nil {
			return t, err
		}
		t.Problems = append(t.Problems, page.Problems...)
		previous := ask.After
		for _, item := range page.Topics {
			t.States[item.Topic], ask.After = item.State, item.Topic
		}
		if !page.More {
			return t, nil
		}
		if ask.After <= previous {
			return t, errors.New("the broker's pages of HEALTH do not advance")
		}
	}
}

// Warn prints the problems of a topic on standard error, for commands whose numbers leave out the partitions that
// cannot be read.
func Warn(ctx context.Context, c *cli.Call, cl *client.Client, topic string) error {
	t, err := AskTopics(ctx, cl, topic)
	for _, p := range t.Problems {
		c.Notice("problem: %s", cli.Printable(p.Text))
	}
	return err
}

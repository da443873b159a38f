package verb

import (
	"context"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
)

// This file ties a command that removes data to what its prompt has shown.

// BindToPrompt is called before a command asks the user to confirm the request op. It returns a context that ties the
// request to the object as it is now, so that a topic, queue or group that is recreated while the prompt waits is not
// affected. key is the topic, or the group for a group's deletion, and name is a queue or group of that topic. A dry
// run is not bound, since it must not need the right to make the change.
func BindToPrompt(ctx context.Context, cl *client.Client, dry bool, op protocol.Opcode, key, name string) (context.Context, error) {
	if dry {
		return ctx, nil
	}
	if op != protocol.OpGroupDelete {
		if err := protocol.ValidTopic(key); err != nil {
			return ctx, err
		}
	}
	if err := protocol.ValidGroup(name); name != "" && err != nil {
		return ctx, err
	}
	return binding.Observe(ctx, raw.Of(cl), op, key, name)
}

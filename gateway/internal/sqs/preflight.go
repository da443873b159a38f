package sqs

import (
	"errors"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// checkRights refuses a change of a queue's subscription that the user may not make, before the topic is touched.
func (x *exchange) checkRights(name string, c *queueChange) error {
	err := x.ask(protocol.OpPreflight, 0, name, rpc.PreflightOf(protocol.OpSubscriptionCreate, 0, &c.spec), nil)
	if errors.Is(err, protocol.Denied) {
		return accessDenied.errorf("The user may not create or change this queue: %s", protocol.AsError(err).Text())
	}
	return err
}

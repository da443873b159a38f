package httpapi

import (
	"net/http"

	"github.com/millrace-mq/millrace/protocol/rpc"
)

// handlerHeader names the topic whose job the sender is handling.
const handlerHeader = "Millrace-Handler"

// runFlags returns the flags for the runs that a request publishes to a topic. If the sender is handling a job of that
// topic, the flag lets the publish exceed max_backlog, because the handler could otherwise wait for itself.
func runFlags(h http.Header, topic string) uint32 {
	if h.Get(handlerHeader) == topic {
		return rpc.RunEmitted
	}
	return 0
}

func describeHandlerHeader(_ *generator, op *operation) {
	op.Parameters = append(op.Parameters, parameter{Name: handlerHeader, In: "header", Schema: &schema{Type: "string"},
		Description: "The topic of the job that the sender is handling. If the first message is for that topic, its max_backlog can be exceeded."})
}

// describeIDAndHandler describes the headers of a route that publishes and takes an Idempotency-Key.
func describeIDAndHandler(g *generator, op *operation) {
	describeIdempotencyKey(g, op)
	describeHandlerHeader(g, op)
}

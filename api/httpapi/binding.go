package httpapi

import (
	"context"
	"maps"
	"math"
	"net/http"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
)

// bindable lists the routes that take bindingParameter, with the request that it limits.
var bindable = map[string]protocol.Opcode{
	"alterTopic":         protocol.OpTopicAlter,
	"deleteTopic":        protocol.OpTopicDelete,
	"trimTopic":          protocol.OpTopicTrim,
	"compactTopic":       protocol.OpTopicCompact,
	"alterQueue":         protocol.OpSubscriptionCreate,
	"deleteQueue":        protocol.OpSubscriptionDelete,
	"purgeQueue":         protocol.OpSubscriptionPurge,
	"rewindQueue":        protocol.OpSubscriptionRewind,
	"withdrawRewind":     protocol.OpRewindWithdraw,
	"filterBacklog":      protocol.OpBacklogFilter,
	"purgeMessages":      protocol.OpMessagePurge,
	"cancelMessages":     protocol.OpMessageCancel,
	"deadLetterMessages": protocol.OpMessageDead,
	"cancelDelayed":      protocol.OpScheduleCancel,
	"deleteCron":         protocol.OpCronDelete,
	"deleteSchema":       protocol.OpSchemaDelete,
	"deleteGroup":        protocol.OpGroupDelete,
	"seekGroup":          protocol.OpSeek,
}

var bindingParameter = parameter{Name: "binding", In: "query", Schema: &schema{Type: "string"},
	Description: "From GET /v1/binding: affect only what existed then. Default: what exists when the request is read."}

type bindingInput struct {
	Operation string `query:"operation" required:"true" doc:"The operationId of a route that takes a binding, such as purgeQueue."`
	Topic     string `query:"topic" doc:"Required, except for deleteGroup."`
	Name      string `query:"name" doc:"The queue, schedule or group, if the operation has one."`
}

type bindingResult struct {
	Binding string `json:"binding" doc:"Opaque and URL-safe. It is valid on every node, and does not expire."`
}

// getBinding records what exists now, such as the topic's ID and end offsets, and returns that as an opaque text. A
// client passes the text with a destructive request, so that a late or repeated request cannot affect newer data.
func getBinding(a admin, in *bindingInput) (bindingResult, error) {
	op, ok := bindable[in.Operation]
	if !ok {
		return bindingResult{}, badRequest(`"operation": %.40q is not one of %s`, in.Operation, strings.Join(slices.Sorted(maps.Keys(bindable)), ", "))
	}
	// The binding also records the version of what the operation changes, such as a queue. That needs its name, except
	// for a schema, of which a topic has only one.
	versioned := binding.Rules[op].Version
	if named := op == protocol.OpSeek || versioned != binding.Nothing && versioned != binding.Schema; named && in.Name == "" {
		return bindingResult{}, badRequest(`"name": required for %s`, in.Operation)
	}
	key, valid := in.Topic, protocol.ValidTopic
	// A group belongs to no topic, so its own name is the key of the request.
	if op == protocol.OpGroupDelete {
		key, valid = in.Name, protocol.ValidGroup
	}
	if err := valid(key); err != nil {
		return bindingResult{}, err
	}
	ctx, err := binding.Observe(a.ctx, raw.Of(a.Client), op, key, in.Name)
	return bindingResult{binding.From(ctx).String()}, err
}

// scopeOf parses the values of bindingParameter, and returns nil if the request has none. An empty value is an error:
// it probably comes from an unset shell variable, and ignoring it would lift the limit.
func (rt *route) scopeOf(values []string) (*binding.Scope, error) {
	if values == nil {
		return nil, nil
	}
	if len(values) > 1 || values[0] == "" {
		return nil, badRequest(`"binding": give one value from GET /v1/binding`)
	}
	return binding.Parse(bindable[rt.id], values[0])
}

// checkAtMost refuses a request that affects more messages than its parameter at_most allows, if it has that.
func checkAtMost(atMost *uint64, count func() (uint64, error)) error {
	if atMost == nil {
		return nil
	}
	now, err := count()
	if err != nil {
		return err
	}
	return manage.CheckConfirmed(*atMost, now)
}

// attemptHeader numbers the attempts of a change that its client repeats after a lost answer.
const attemptHeader = "Millrace-Attempt"

// continueAttempt returns the context for the requests to the broker that carry out x. If the client numbers its
// attempts with attemptHeader, the context passes that number on, so that a delayed earlier attempt cannot take effect
// after its repeat.
func (x *exchange) continueAttempt(ctx context.Context, c binding.Client) (context.Context, error) {
	text := x.r.Header.Get(attemptHeader)
	// A GET changes nothing, so a late attempt does no harm.
	if text == "" || x.r.Method == http.MethodGet {
		return ctx, nil
	}
	attempt, err := binding.ParseAttempt(text)
	if err != nil || attempt.Number > math.MaxUint32 {
		return ctx, badRequest("%s: %.40q is not up to 16 hexadecimal digits, a dot and a number below 2^32, such as 5f3a9c0e71b2d648.0", attemptHeader, text)
	}
	return binding.Continue(ctx, c, attempt)
}

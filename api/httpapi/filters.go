package httpapi

import (
	"cmp"
	"errors"

	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/match"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// filterOf reads the field match. It refuses an empty one, with which a new queue would silently take every message.
func filterOf(field *string) (string, error) {
	if field != nil && (*field == "" || *field == "none") { // only the command line takes none
		return "", badRequest(`"match": give HEADER=VALUE, or %q for no filter`, protocol.NoFilter)
	}
	return valueOr(field, ""), nil
}

// headerChoice is part of the input of a list of messages.
type headerChoice struct {
	Match string `query:"match" json:"match" long:"yes" doc:"Only messages whose header matches, as in a queue's filter: type=order.refunded,payment.*"`
}

// pattern parses the parameter match. It returns nil if that is absent.
func (c *headerChoice) pattern() (*match.Pattern, error) {
	if c.Match == "" {
		return nil, nil
	}
	pattern, err := match.Parse(c.Match)
	if err = cmp.Or(err, match.RefuseForeign(c.Match)); err != nil {
		return nil, badRequest(`"match": give HEADER=VALUE; %v`, err)
	}
	return pattern, nil
}

// revisionOf reads the field revision; 0 = absent.
func revisionOf(field *uint64) (uint64, error) {
	if field == nil {
		return 0, nil
	}
	return *field, settingrules.CheckRevision(*field)
}

// isComplete reads the field complete, which a revision among the settings turns on by default.
func isComplete(field *bool, declared []protocol.Setting) bool {
	return valueOr(field, settingrules.HasRevision(declared))
}

// parseForQueue is parse with a hint for match, which the command line takes as a setting.
func (m settings) parseForQueue() (protocol.TopicSettings, error) {
	if _, misplaced := m["match"]; misplaced {
		return nil, badRequest(`"match" goes beside "settings", not in it: give "match":"HEADER=VALUE", or %q for no filter`, protocol.NoFilter)
	}
	return m.parse(protocol.QueueSettings)
}

// requireFilter handles a receive that names a filter. It creates the queue with that filter if the queue is missing
// and may be created. Otherwise it refuses a queue with another filter, so that the worker gets no jobs that it does
// not expect. A worker with an outdated revision accepts the queue as it is.
func requireFilter(a admin, in *receiveInput) (noContent, error) {
	filter, err := filterOf(in.Match)
	spec := protocol.SubscriptionSpec{Name: in.Queue, Match: filter}
	if in.Revision != nil {
		spec.Settings = protocol.SubscriptionSettings{{ID: protocol.SettingRevision, Value: *in.Revision}}
	}
	if err := cmp.Or(err, spec.Check(), protocol.ValidTopic(in.Topic)); err != nil {
		return noContent{}, err
	}
	// It looks first, because a worker needs no right to create a queue that exists. Nor does it need every partition.
	var info protocol.SubscriptionInfo
	err = a.Ask(a.ctx, protocol.OpSubscriptionShowPartial, in.Topic, &protocol.SubscriptionName{Name: in.Queue}, &info)
	missing := errors.Is(err, protocol.UnknownTopic) || errors.Is(err, protocol.UnknownSubscription)
	if missing && in.Create {
		info, err = a.CreateSubscription(a.ctx, in.Topic, spec, true)
	}
	compared := settingrules.CompareQueueRevision(spec.Settings, info.Spec.Settings)
	if err != nil || compared.Outdated() {
		return noContent{}, err
	}
	if refusal := settingrules.RequireFilter(in.Topic, &info.Spec, filter); refusal != nil {
		refusal.Hint = cmp.Or(compared.WorkerHint(), refusal.Hint)
		return noContent{}, refusal
	}
	host, err := a.broker.Host(a.ctx)
	if err != nil {
		return noContent{}, err
	}
	return noContent{}, host.ConfirmFilter(a.ctx, in.Topic, in.Queue)
}

// filterHeaderOf returns the name of the header that a queue's filter reads. It matters only for a message that has
// some header more than once, so for any other it returns "" without a lookup.
func (x *exchange) filterHeaderOf(q lease.Queue, headers protocol.Headers) string {
	if !repeatsName(headers) {
		return ""
	}
	host, err := x.broker.Host(x.r.Context())
	if err != nil { // the request has ended
		return ""
	}
	return host.FilterHeader(q.Topic, q.Name)
}

// repeatsName reports whether two headers have the same name.
func repeatsName(headers protocol.Headers) bool {
	for name, _, rest, ok := headers.Next(); ok; name, _, rest, ok = rest.Next() {
		if _, again := rest.Get(string(name)); again {
			return true
		}
	}
	return false
}

type filterBacklogInput struct {
	queuePath
	DryRun bool `query:"dry_run" json:"dry_run" doc:"Only count the jobs."`
}

type filterBacklogResult struct {
	Filtered uint64 `json:"filtered" doc:"Waiting jobs that do not match."`
}

func filterBacklog(a admin, in *filterBacklogInput) (filterBacklogResult, error) {
	filtered, err := a.FilterBacklog(a.ctx, in.Topic, in.Queue, in.DryRun)
	return filterBacklogResult{filtered}, err
}

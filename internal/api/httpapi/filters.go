package httpapi

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/internal/message/revision"
	"github.com/millrace-mq/millrace/internal/protocol/match"
	"github.com/millrace-mq/millrace/protocol"
)

// filterOf reads the field match. It refuses an empty one, with which a new queue would silently take every message.
func filterOf(field *string) (string, error) {
	if field != nil && (*field == "" || *field == "none") { // only the command line takes none
		return "", badRequest(`"match": give HEADER=VALUE, or %q for no filter`, protocol.NoFilter)
	}
	return valueOr(field, ""), nil
}

// revisionOf reads the field revision; 0 = absent.
func revisionOf(field *uint64) (uint64, error) {
	if field == nil {
		return 0, nil
	}
	return *field, revision.Check(*field)
}

// parseForQueue is parse with a hint for match, which the command line takes as a setting.
func (m settings) parseForQueue() (protocol.TopicSettings, error) {
	if _, misplaced := m["match"]; misplaced {
		return nil, badRequest(`"match" goes beside "settings", not in it: give "match":"HEADER=VALUE", or %q for no filter`, protocol.NoFilter)
	}
	return m.parse(protocol.QueueSettings)
}

// requireFilter creates the queue of a receive with its filter, or checks the filter of the existing queue.
func requireFilter(a admin, in *receiveInput) (noContent, error) {
	filter, err := filterOf(in.Match)
	spec := protocol.SubscriptionSpec{Name: in.Queue, Match: filter}
	declared, badRevision := revisionOf(in.Revision)
	if declared != 0 {
		spec.Settings = protocol.SubscriptionSettings{{ID: protocol.SettingRevision, Value: declared}}
	}
	if err := cmp.Or(err, badRevision, spec.Check()); err != nil {
		return noContent{}, err
	}
	// It looks first, because a worker needs no right to create a queue that exists.
	info, err := a.DescribeSubscription(a.ctx, in.Topic, in.Queue)
	missing := errors.Is(err, protocol.UnknownTopic) || errors.Is(err, protocol.UnknownSubscription)
	if missing && in.Create {
		info, err = a.CreateSubscription(a.ctx, in.Topic, spec, true)
	}
	compared := revision.OfQueue(spec.Settings, info.Spec.Settings)
	if err != nil || compared.Outdated() {
		return noContent{}, err
	}
	if actual := cmp.Or(info.Spec.Match, protocol.NoFilter); !match.Same(actual, filter) {
		refusal := &protocol.Error{Code: protocol.Exists, Setting: "match",
			Detail: fmt.Sprintf("queue %q has match %.200q, not %.200q", in.Queue, actual, filter),
			Hint:   "change the queue's filter with millrace queues set, or leave match out to accept it"}
		if compared.Declared == 0 && compared.InForce != 0 { // changing the filter could undo a newer deployment
			refusal.Hint = fmt.Sprintf("the queue has revision %d; give the worker the revision of its own filter, or leave match out", compared.InForce)
		}
		return noContent{}, refusal
	}
	return noContent{}, nil
}

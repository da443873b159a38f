package httpapi

import (
	"cmp"
	"errors"
	"fmt"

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
	if err := cmp.Or(err, spec.Check()); err != nil {
		return noContent{}, err
	}
	// It looks first, because a worker needs no right to create a queue that exists.
	info, err := a.DescribeSubscription(a.ctx, in.Topic, in.Queue)
	missing := errors.Is(err, protocol.UnknownTopic) || errors.Is(err, protocol.UnknownSubscription)
	if missing && in.Create {
		info, err = a.CreateSubscription(a.ctx, in.Topic, spec, true)
	}
	if err != nil {
		return noContent{}, err
	}
	if actual := cmp.Or(info.Spec.Match, protocol.NoFilter); !match.Same(actual, filter) {
		return noContent{}, &protocol.Error{Code: protocol.Exists, Setting: "match",
			Detail: fmt.Sprintf("queue %q has match %.200q, not %.200q", in.Queue, actual, filter),
			Hint:   "change the queue's filter with millrace queues set, or leave match out to accept it"}
	}
	return noContent{}, nil
}

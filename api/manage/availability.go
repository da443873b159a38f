package manage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// This file lets the command line and the HTTP API list what is available, and say what they left out.

// Availability lets a listing skip unavailable partitions instead of waiting for them. It knows the partitions that
// were unavailable when the listing began, and records which of them the listing has left out. The zero value leaves
// out nothing, so that requests wait for every partition or fail.
type Availability struct {
	outages map[string]activity.Outage
	hidden  bool                               // topics that the user may not see have outages too
	indexOf map[string]int                     // in Skipped, by topic
	refuse  func(error)                        // see Require
	look    func(topic string) activity.Outage // see AvailabilityOnDemand

	Skipped []activity.Outage
	Stale   bool // the node reaches no majority, so it knows neither the outages nor recent changes
}

// AvailabilityOf asks for the unavailable partitions of a topic, or of all if it is empty.
func AvailabilityOf(ctx context.Context, cl *client.Client, topic string) (*Availability, error) {
	v := &Availability{outages: map[string]activity.Outage{}, indexOf: map[string]int{}}
	// An invalid name is not reported here, because the caller's own request refuses it.
	if topic != "" && protocol.ValidTopic(topic) != nil {
		return v, nil
	}
	for ask, more := (protocol.TopicList{}), true; more; {
		var page activity.Outages
		if err := raw.Of(cl).Ask(ctx, protocol.OpUnavailable, topic, &ask, &page); err != nil {
			return v, err
		}
		previous := ask.After
		for _, o := range page.Topics {
			v.outages[o.Topic], ask.After = o, o.Topic
		}
		// Stale means that the node reaches no majority, and hidden that topics which the user may not see have outages
		// too.
		v.Stale = page.Stale
		v.hidden, more = v.hidden || page.Hidden, page.More && ask.After > previous
	}
	return v, nil
}

// AvailabilityOnDemand is AvailabilityOf for a page of a long list. It asks about a topic when the listing first reaches it, and only if
// hasOutage is true for it. After an error it leaves nothing out, so the listing's own requests report the problem.
// The result does not tell whether the node is Stale.
func AvailabilityOnDemand(ctx context.Context, cl *client.Client, hasOutage func(topic string) bool) *Availability {
	look := func(topic string) activity.Outage {
		if !hasOutage(topic) {
			return activity.Outage{}
		}
		one, _ := AvailabilityOf(ctx, cl, topic)
		return one.outages[topic]
	}
	return &Availability{outages: map[string]activity.Outage{}, indexOf: map[string]int{}, look: look}
}

// outage returns the unavailable partitions of a topic, asking for them on first use if the view works on demand. A
// listing that must be complete is only told of missing leaders, for which its requests would wait. Other failures are
// left to those requests, which report them at once and in more detail.
func (v *Availability) outage(topic string) activity.Outage {
	o, known := v.outages[topic]
	if !known && v.look != nil {
		o = v.look(topic)
		v.outages[topic] = o
	}
	if v.Required() && o.Code != protocol.NoQuorum.Name() { // requests report it at once, and in more detail
		return activity.Outage{}
	}
	return o
}

// NodeAvailability returns an Availability that only tells whether the node is Stale. Unlike AvailabilityOf, it waits for no election.
func NodeAvailability(ctx context.Context, cl *client.Client) (*Availability, error) {
	const noTopic = "/" // not a valid name
	var page activity.Outages
	err := raw.Of(cl).Ask(ctx, protocol.OpUnavailable, noTopic, &protocol.TopicList{}, &page)
	return &Availability{Stale: page.Stale}, err
}

// Require makes the view one for a listing that must be complete. Skip then calls refuse with the listing's error, which
// spares it the wait for a leader that has been missing for long.
func (v *Availability) Require(refuse func(error)) { v.refuse = refuse }

// Required reports whether Require was called.
func (v *Availability) Required() bool { return v.refuse != nil }

// Unavailable returns the unavailable partitions of a topic.
func (v *Availability) Unavailable(topic string) []uint32 { return v.outage(topic).Partitions }

// Skip reports whether a partition is unavailable, and then records that the listing lacks it.
func (v *Availability) Skip(topic string, partition uint32) bool {
	o := v.outage(topic)
	if !slices.Contains(o.Partitions, partition) {
		return false
	}
	// The listing must be complete, so it is ended with the reason.
	if v.Required() {
		v.refuse(&protocol.Error{Code: protocol.NoQuorum, Detail: fmt.Sprintf("partition %d of %s: %s", partition, topic, o.Detail)})
	}
	if _, recorded := v.indexOf[topic]; !recorded {
		o.Partitions, v.indexOf[topic] = nil, len(v.Skipped)
		v.Skipped = append(v.Skipped, o)
	}
	if gap := &v.Skipped[v.indexOf[topic]]; !slices.Contains(gap.Partitions, partition) {
		gap.Partitions = append(gap.Partitions, partition)
	}
	return true
}

// SkipAll is Skip for every unavailable partition of a topic, and reports whether it has any.
func (v *Availability) SkipAll(topic string) bool {
	for _, n := range v.Unavailable(topic) {
		v.Skip(topic, n)
	}
	return len(v.Unavailable(topic)) > 0
}

// SelectPartitions lists the partitions of a topic, or only the chosen one if that is not nil.
func SelectPartitions(ctx context.Context, cl *client.Client, topic string, chosen *uint32) ([]uint32, error) {
	if chosen != nil {
		return []uint32{*chosen}, nil
	}
	info, err := cl.DescribeTopic(ctx, topic)
	list := make([]uint32, len(info.Partitions))
	for n := range list {
		list[n] = uint32(n)
	}
	return list, err
}

// Available is SelectPartitions without those that Skip skips.
func (v *Availability) Available(ctx context.Context, cl *client.Client, topic string, chosen *uint32) ([]uint32, error) {
	partitions, err := SelectPartitions(ctx, cl, topic, chosen)
	return slices.DeleteFunc(partitions, func(n uint32) bool { return v.Skip(topic, n) }), err
}

// InTurn returns the partitions for a listing that can end early, and that calls Skip for each partition that it
// reaches. If the listing must be complete, unavailable partitions stay in the list, so that it fails only if it
// reaches one.
func (v *Availability) InTurn(ctx context.Context, cl *client.Client, topic string, chosen *uint32) ([]uint32, error) {
	if v.Required() {
		return SelectPartitions(ctx, cl, topic, chosen)
	}
	return v.Available(ctx, cl, topic, chosen)
}

// Reason returns why the unavailable partitions of a topic cannot be read.
func (v *Availability) Reason(topic string) *protocol.Error {
	o := v.outage(topic)
	e := &protocol.Error{Code: protocol.Internal, Detail: o.Detail}
	for _, spec := range protocol.Errors {
		if spec.Name == o.Code {
			e.Code = spec.Code
		}
	}
	return e
}

// Err names what was skipped, and is nil if nothing was.
func (v *Availability) Err() error {
	var list []error
	for _, o := range v.Skipped {
		e := v.Reason(o.Topic)
		e.Detail = fmt.Sprintf("the result leaves out %s of %s: %s", PartitionsInWords(o.Partitions), o.Topic, e.Detail)
		list = append(list, e)
	}
	return errors.Join(list...)
}

// PartitionsInWords is a list of partitions in words.
func PartitionsInWords(partitions []uint32) string {
	numbers := strings.ReplaceAll(strings.Trim(fmt.Sprint(partitions), "[]"), " ", ", ")
	return display.Plural(len(partitions), "partition ", "partitions ") + numbers
}

// GroupsIncomplete reports whether the broker may omit groups or their topics. Unlike the client's method, it does not
// wait for a partition that stays without a leader.
func GroupsIncomplete(ctx context.Context, cl *client.Client) bool {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	// Only a cluster, which has FeatureRoutes, can have partitions without a leader. Any outage may hide a group's
	// offsets.
	if hello, err := cl.Broker(ctx); err == nil && hello.Features&protocol.FeatureRoutes != 0 {
		if v, err := AvailabilityOf(ctx, cl, ""); err == nil && (v.hidden || len(v.outages) > 0) {
			return true
		}
	}
	yes, _ := cl.GroupsIncomplete(ctx) // the listing's own requests report a failure
	return yes
}

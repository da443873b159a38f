package httpapi

import (
	"context"
	"strings"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
)

// partialChoice is part of the input of a read that fails by default while one of its partitions is unavailable.
type partialChoice struct {
	Partial bool `query:"partial" doc:"Leave out unavailable partitions and name them in unavailable, instead of failing."`
}

func (c *partialChoice) allowsPartial() bool { return c.Partial }

// omissions is part of a response that may leave out partitions.
type omissions struct {
	Unavailable []activity.Outage `json:"unavailable,omitzero" doc:"Partitions that the items and counts leave out. Absent if they are complete."`
}

func (o *omissions) omit(list []activity.Outage) { o.Unavailable = list }

// outagesOnDemand returns the availability of partitions for a list that may reach any topic. It asks about a topic
// only when the list reaches it.
func (a admin) outagesOnDemand() (*manage.Availability, error) {
	host, err := a.broker.Host(a.ctx)
	if err != nil {
		return nil, err
	}
	return manage.AvailabilityOnDemand(a.ctx, a.Client, host.HasOutage), nil
}

// withPartial is withClient for a handler that skips partitions through admin.available. Unless the input allows that,
// the first skipped partition ends the request.
func withPartial[In, Out any, I interface {
	*In
	allowsPartial() bool
}, O interface {
	*Out
	omit([]activity.Outage)
}](serve func(admin, *In) (Out, error)) func(*exchange, *In) (Out, error) {
	return withClient(func(a admin, in *In) (out Out, err error) {
		topic := a.r.PathValue("topic")
		// Dead letters are in other topics than the one in the path, so the outages of any topic may be needed.
		if topic == "" || strings.Contains(a.r.Pattern, "/dead-letters") {
			a.available, err = a.outagesOnDemand()
		} else {
			a.available, err = manage.AvailabilityOf(a.ctx, a.Client, topic)
		}
		if err != nil {
			return out, err
		}
		ctx, refuse := context.WithCancelCause(a.ctx)
		defer refuse(nil)
		a.ctx = ctx
		if !I(in).allowsPartial() {
			a.available.Require(refuse)
		}
		out, err = serve(a, in)
		if a.available.Required() && len(a.available.Skipped) > 0 {
			// The first skipped partition has cancelled ctx. Report that reason instead of what the handler made of it.
			return out, context.Cause(ctx)
		}
		O(&out).omit(a.available.Skipped)
		return out, err
	})
}

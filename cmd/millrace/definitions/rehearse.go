package definitions

import (
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// request is a request that a plan depends on.
type request struct {
	rpc.Preflight
	key   string
	adds  rpc.Growth
	reads bool // it also needs the right read on the topic
}

// requestOf describes a request. Its args are needed only if they decide whether it is refused.
func requestOf(op protocol.Opcode, flags uint16, key string, args interface{ AppendTo([]byte) []byte }) request {
	return request{Preflight: *rpc.PreflightOf(op, flags, args), key: key}
}

// rehearsal asks the broker about the requests of a plan, in their order.
type rehearsal struct {
	client  *client.Client
	asked   map[request]bool
	total   rpc.Growth
	inTopic map[string]rpc.Growth
}

// rehearse records as conflicts the refusals that the steps would get for the caller's rights or the broker's limits.
// It changes nothing.
func (p *plan) rehearse(ctx context.Context) error {
	r := rehearsal{client: p.client, asked: map[request]bool{}, inTopic: map[string]rpc.Growth{}}
	for _, s := range p.steps {
		err := r.check(ctx, s.needs)
		if _, isRefusal := errors.AsType[*protocol.Error](err); err != nil && !isRefusal {
			return s.section.explain(err)
		}
		p.conflict(s.section, "", err)
	}
	return p.rehearseAccess()
}

// check returns the first refusal among the requests of a step.
func (r *rehearsal) check(ctx context.Context, requests []request) error {
	for _, next := range requests {
		m := &rpc.Rehearsal{Request: next.Preflight}
		if next.adds != (rpc.Growth{}) {
			r.total = r.total.Plus(next.adds)
			r.inTopic[next.key] = r.inTopic[next.key].Plus(next.adds)
			m.Total, m.InTopic = r.total, r.inTopic[next.key]
		} else if r.asked[next] {
			continue
		}
		r.asked[next] = true
		var reply rpc.PreflightReply
		if err := raw.Of(r.client).Ask(ctx, protocol.OpRehearse, next.key, m, &reply); err != nil {
			return err
		}
		if next.reads && !reply.TopicRights.Has(protocol.RightRead) {
			return errHiddenMessage
		}
	}
	return nil
}

// rehearseAccess makes the steps in a copy of the broker's table of users and rules, with the broker's own code.
func (p *plan) rehearseAccess() error {
	if p.access == nil {
		return nil
	}
	first, err := p.access.table()
	if err != nil {
		return err
	}
	caller := p.access.nameOf(p.caller)
	table := first
	for _, s := range p.steps {
		isSchedule := s.section.kind == kindSchedule
		if isSchedule && loses(caller, first, table, access.ResourceTopic, s.section.names[0], scheduling) {
			p.conflict(s.section, "", errors.New("the file takes the rights for it from the user who runs apply"))
		}
		if s.edit == nil {
			continue
		}
		next, err := s.edit(table)
		if err != nil {
			p.conflict(s.section, "", err)
			continue
		}
		if loses(caller, table, next, access.ResourceCluster, "", access.RightsOf(protocol.RightAdmin)) {
			p.conflict(s.section, "", errOwnUser)
		}
		before, after := p.access.adminUsableUntil(table), p.access.adminUsableUntil(next)
		p.conflict(s.section, "", access.CheckAdminRemains(before, after, time.Now().UnixNano(), true))
		table = next
	}
	return nil
}

// scheduling is what setting a schedule and reading it back need.
const scheduling access.Rights = 1<<protocol.RightWrite | 1<<protocol.RightRead | 1<<protocol.RightDescribe

// loses reports whether a user has one of some rights in the table before, and lacks it in the table after. The address
// from which the broker sees the user is not known, so it tries the least and the most that an address can give.
func loses(user string, before, after *auth.Table, on access.Resource, name string, rights access.Rights) bool {
	if u := after.User(user); u == nil || u.Roles&access.RoleAdmin != 0 {
		return false
	}
	was, is := before.View(user), after.View(user)
	lost := was.Rights(on, name) &^ is.Rights(on, name)
	lost |= was.FromAnyHost().Rights(on, name) &^ is.FromAnyHost().Rights(on, name)
	return lost&rights != 0
}

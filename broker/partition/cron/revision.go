package cron

import (
	"cmp"
	"context"

	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/cron/cronstate"
	"github.com/millrace-mq/millrace/protocol/cronwire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// Declare creates, changes or removes a schedule for an application that declares its schedules with a revision number,
// and waits for the commit. If the schedule already has a higher revision, nothing changes, so that an old instance of
// the application cannot undo a newer one's change.
func (s *Service) Declare(ctx context.Context, m *cronwire.Declaration, user string) (cronwire.DeclareReply, error) {
	err := cmp.Or(cronwire.ValidName(m.Spec.Name), settingrules.CheckRevision(m.Revision))
	if err != nil {
		return cronwire.DeclareReply{}, err
	}
	var done cronwire.PutReply
	if m.Remove {
		done, err = s.removeAt(ctx, m.Spec.Name, m.Revision)
	} else {
		done, err = s.put(ctx, &m.Spec, m.Revision, user)
	}
	return cronwire.DeclareReply{Revision: done.Info.Revision, Created: done.Created, Changed: done.Changed, Info: done.Info}, err
}

// removeAt removes a schedule on behalf of the revision declared, unless it already has a higher one. It leaves a
// tombstone with that revision, so that an older declaration cannot create the schedule again. The tombstone takes
// memory, so it must be admitted like a schedule.
func (s *Service) removeAt(ctx context.Context, name string, declared uint64) (reply cronwire.PutReply, err error) {
	reply.Info, err = s.change(ctx, name, func(t *cronstate.Table, _ int64) (*cronwire.Record, error) {
		if (settingrules.RevisionComparison{Declared: declared, InForce: t.Revision(name)}).Outdated() {
			return nil, nil
		}
		r, err := t.Tombstone(name, declared)
		if r == nil {
			return nil, err
		}
		if err := s.log.Memory.Admit(budget.Schedules, t.Growth(r)); err != nil {
			return nil, err
		}
		reply.Changed = true
		return r, nil
	})
	return reply, err
}

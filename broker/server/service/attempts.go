package service

import (
	"context"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/binding"
)

// Supersede is called when a client repeats a request, with the new attempt a. It returns once the earlier attempts can
// no longer take effect on any node, so that a late one cannot undo a newer change. It records the attempt in the
// cluster's metadata, and then waits for any earlier attempt that is running on this node.
func (s Session) Supersede(ctx context.Context, a binding.Attempt) error {
	if !s.mayChangeAnything() { // every attempt is denied, and such a user must not write to the metadata
		return nil
	}
	if s.Cluster != nil {
		if err := s.Cluster.Supersede(ctx, a); err != nil {
			return err
		}
	}
	leave, err := s.Attempts.Enter(ctx, a)
	if err == nil {
		leave()
	}
	return err
}

// mayChangeAnything reports whether the user has a right with which some request changes stored state.
func (s Session) mayChangeAnything() bool {
	if s.gate == nil {
		return true
	}
	view := s.gate.View()
	changing := []protocol.Right{protocol.RightRead, protocol.RightWrite, protocol.RightCreate, protocol.RightAlter, protocol.RightDelete, protocol.RightAdmin}
	return slices.ContainsFunc(changing, func(right protocol.Right) bool {
		return view.Some(access.ResourceTopic, right) || view.Some(access.ResourceGroup, right) || view.Some(access.ResourceCluster, right)
	})
}

// enterAttempt admits the attempt of ctx, if it has one, unless a repeat has superseded it. The metadata leader checks
// that again before it commits a change.
func (s *Service) enterAttempt(ctx context.Context) (leave func(), err error) {
	a := binding.AttemptOf(ctx)
	if a.Request == 0 {
		return func() {}, nil
	}
	leave, err = s.Attempts.Enter(ctx, a)
	if s.Cluster != nil && err == nil && s.Cluster.Superseded(a) {
		leave()
		return nil, binding.ErrSuperseded
	}
	return leave, err
}

package service

import (
	"context"

	"github.com/millrace-mq/millrace/internal/broker/seam"
	"github.com/millrace-mq/millrace/internal/message/binding"
)

// Supersede returns when the earlier attempts of a request can no longer take effect, on any node.
func (s *Service) Supersede(ctx context.Context, a binding.Attempt) error {
	if member, ok := s.Cluster.(seam.Changer); ok {
		if err := member.Supersede(ctx, a); err != nil {
			return err
		}
	}
	leave, err := s.Attempts.Enter(ctx, a)
	if err == nil {
		leave()
	}
	return err
}

// enterAttempt admits the attempt of ctx, if it has one, unless a repeat has superseded it. The metadata leader checks
// that again before it commits a change.
func (s *Service) enterAttempt(ctx context.Context) (leave func(), err error) {
	a := binding.AttemptOf(ctx)
	if a.Request == 0 {
		return func() {}, nil
	}
	leave, err = s.Attempts.Enter(ctx, a)
	if member, ok := s.Cluster.(seam.Changer); ok && err == nil && member.Superseded(a) {
		leave()
		return nil, binding.ErrSuperseded
	}
	return leave, err
}

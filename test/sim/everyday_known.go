package sim

import (
	"context"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// This file keeps the programs of the workload everyday from the actions that are known to break a rule. The rules stay
// as they are.

// knownHarm is the choice that allows such an action.
type knownHarm string

const (
	// A publisher can raise any max_attempts but 1, which breaks own/attempts.
	higherLimits knownHarm = "everyday.higher_limits"
	// A queue's cancellations are removed with it, so a rewind or a redrive of its successor breaks once/cancelled.
	removalAfterCancel knownHarm = "everyday.removal_after_cancel"
	// A queue with latest runs a redriven job if retention has removed the newer ones, which breaks key/newest.
	lateRedrive knownHarm = "everyday.late_redrive"
	// A restart makes such a queue forget that a running job is outdated, which also breaks key/newest.
	restartBesideLatest knownHarm = "everyday.restart_beside_latest"
)

// avoids reports whether the seed leaves an action out, as it does unless the choice was turned on by name.
func (w *everyday) avoids(harm knownHarm) bool { return !w.On(string(harm), 0) }

// runsJobUnderLatest reports whether a handler of a queue with latest is running.
func (w *everyday) runsJobUnderLatest() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	isRunning := func(run *model.EverydayRun) bool { return run.Until == model.Never }
	return slices.ContainsFunc(w.services, func(s *service) bool { return s.Latest && slices.ContainsFunc(s.Runs, isRunning) })
}

// dropOldVersions drops the dead letters of the published jobs in queues with latest. Those of steps stay for their flows.
func (w *everyday) dropOldVersions(ctx context.Context) error {
	for _, s := range w.services {
		if !s.Latest || !w.avoids(lateRedrive) {
			continue
		}
		isOwn := client.FailedBy(s.Name)
		isVersion := func(letter *client.Record) bool {
			j, err := w.jobOf(letter.Value)
			return err == nil && j.Parent == nil && isOwn(letter)
		}
		var dropped uint64
		call, err := w.Call(func() (err error) {
			dropped, err = w.shop.DropDeadLetters(ctx, s.Topic+protocol.DeadLetterSuffix, isVersion, 0)
			return err
		})
		w.Note(w.shop.Name, "drops %d letters of %v, error %v", dropped, s, err)
		if err != nil && !errors.Is(err, protocol.UnknownTopic) { // the first letter creates that topic
			return err
		}
		if dropped > 0 {
			w.record(func() { s.Removals = append(s.Removals, call) })
		}
	}
	return nil
}

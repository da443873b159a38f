package workload

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// removalChange is the values of the settings that an operator changes while the topic is in use.
type removalChange struct{ cleanup, retentionBytes string }

// changesSettings reports whether the seed has such an operator.
func (w *cleanup) changesSettings() bool { return w.On("cleanup.changes", 30) }

func (w *cleanup) startChanges() {
	if !w.changesSettings() {
		return
	}
	w.history.Earlier = []model.CleanupSettings{w.history.CleanupSettings}
	w.Repeat("cleanup changes", 2*time.Second, func(ctx context.Context, rng *rand.Rand) {
		change := removalChange{
			cleanup:        OneOf(rng, "delete", "delete", "compact", "compact,delete"),
			retentionBytes: OneOf(rng, "0", OneOf(rng, w.valuesOf("retention_bytes")...)),
		}
		if w.change(ctx, change) == nil {
			w.lastChange = &change
			w.Reach("cleanup changed")
		}
	})
}

// change records the settings before it asks for them, because they may apply without an answer.
func (w *cleanup) change(ctx context.Context, change removalChange) error {
	s := &Settings{env: w.Env, owner: w.topic, table: w.settings.table}
	change.applyTo(s)
	w.locked(func() { w.history.Earlier = append(w.history.Earlier, withRemovals(w.history.CleanupSettings, s)) })
	err := w.admin.alterLikeKafka(ctx, w.topic, s.List)
	w.Note(w.admin.Name, "sets %+v, error %v", change, err)
	return err
}

func (change removalChange) applyTo(s *Settings) {
	s.Set("cleanup", change.cleanup)
	s.Set("retention_bytes", change.retentionBytes)
}

// endChanges makes the last confirmed settings final. A later request without an answer may have replaced them.
func (w *cleanup) endChanges(ctx context.Context) error {
	if !w.changesSettings() {
		return nil
	}
	if w.lastChange != nil {
		w.lastChange.applyTo(w.settings)
	}
	w.locked(func() { w.history.CleanupSettings = withRemovals(w.history.CleanupSettings, w.settings) })
	var final protocol.TopicSettings
	for _, name := range []string{"cleanup", "retention_bytes"} {
		final = append(final, protocol.Setting{ID: w.settings.spec(name).ID, Value: uint64(w.settings.Get(name))})
	}
	return Eventually(ctx, func() error { return w.admin.alterLikeKafka(ctx, w.topic, final) })
}

// withRemovals returns all with the cleanup and retention_bytes of s.
func withRemovals(all model.CleanupSettings, s *Settings) model.CleanupSettings {
	policy := protocol.Cleanup(s.Get("cleanup"))
	all.Deletes = policy != protocol.CleanupCompact
	all.Compacts = policy != protocol.CleanupDelete
	all.RetentionBytes = s.Get("retention_bytes")
	return all
}

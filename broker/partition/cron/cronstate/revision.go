package cronstate

import (
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
)

// A schedule that is removed with a revision leaves a tombstone, so that an older deployment cannot create it again. That
// is a paused entry with only a name and the revision. It is stored and counts against the limits like any other entry.

func isTombstone(r *cronwire.Record) bool {
	spec, revision := cronwire.SplitRevision(r.Spec)
	return revision != 0 && spec.Expression == ""
}

// Revision returns the revision of a schedule, or of its removal; 0 if there is none.
func (t *Table) Revision(name string) uint64 {
	if e := t.byName.get(name); e != nil {
		return e.revision
	}
	return 0
}

// Has reports whether a schedule exists.
func (t *Table) Has(name string) bool {
	e := t.byName.get(name)
	return e != nil && !e.tombstone
}

// Tombstone returns the record that removes a schedule but remembers the revision of the removal, so that an older
// deployment cannot create the schedule again. The schedule need not exist. The result is nil if that tombstone is
// there already.
func (t *Table) Tombstone(name string, revision uint64) (*cronwire.Record, error) {
	switch e := t.byName.get(name); {
	case e == nil:
		if err := t.checkRoom(); err != nil {
			return nil, err
		}
	case e.tombstone && e.revision == revision:
		return nil, nil
	}
	return &cronwire.Record{Paused: true, Spec: cronwire.WithRevision(cronwire.Spec{Name: name}, revision)}, nil
}

// errRemoved returns the error for a schedule that has a tombstone. The revision of the removal is in Actual, so that a
// client can tell whether its declaration would be ignored.
func (t *Table) errRemoved(e *entry) error {
	return &protocol.Error{Code: protocol.UnknownCron, Detail: fmt.Sprintf("the recurring schedule %q was removed by revision %d", e.Spec.Name, e.revision),
		Hint: fmt.Sprintf("to let a lower revision create it again, run: millrace cron rm %s %s", t.topic, e.Spec.Name),

		Actual: e.revision}
}

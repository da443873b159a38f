package backup

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/internal/parse"
)

// AtForms shows how a point can be named.
const AtForms = "2026-11-30T10:00:05Z (UTC without a zone), -10m (ago), or a point such as 3/120"

// PointOptions select a point of a store.
type PointOptions struct {
	At      string // see AtForms; empty = the newest point
	Partial bool   // a point that lacks topics will do
}

func badAt(why error) error {
	return usagef("--at: %w; give %s; omit --at for the newest point", why, AtForms)
}

// Lacking returns the topics whose absence makes the restore point p unusable. These are the selected topics that p
// does not have or, if none is selected, those that the backup could not copy at that time. --allow-partial excuses
// topics that could not be copied, but not ones that did not exist.
func (o *PointOptions) Lacking(p backupstore.Point, selected []string) []string {
	switch {
	case len(selected) > 0:
		return slices.DeleteFunc(slices.Clone(selected), func(topic string) bool {
			_, has := slices.BinarySearch(p.Topics, topic)
			return has || o.Partial && slices.Contains(p.Missing, topic)
		})
	case o.Partial:
		return nil
	}
	return p.Missing
}

// whyUnusable says which topics make the restore point p unusable. It "lacks" topics that the backup could not copy,
// and "has no topic" that did not exist at that time.
func (o *PointOptions) whyUnusable(p backupstore.Point, selected []string) string {
	lacking := o.Lacking(p, selected)
	if slices.ContainsFunc(lacking, func(topic string) bool { return slices.Contains(p.Missing, topic) }) {
		return "lacks " + strings.Join(lacking, ", ")
	}
	return "has no topic " + strings.Join(lacking, ", ")
}

// query builds the search for a restore point from --at, which is a point's ID, a time, or a duration before now. The
// point must have the given topics, or be complete if none is given. Only the files of those topics are wanted, besides
// the users and every topic's settings.
func (o *PointOptions) query(topics []string, now time.Time) (q backupstore.Query, err error) {
	selected := func(topic string) bool { return backupfile.Selects(topics, topic) }
	q.Usable = func(p backupstore.Point) bool { return len(o.Lacking(p, topics)) == 0 }
	q.Wanted = func(key string) bool {
		return key == guard.File || path.Base(key) == catalog.File || selected(topicOf(key))
	}
	switch {
	case o.At == "":
	case strings.Contains(o.At, "/"):
		_, err = fmt.Sscanf(o.At, "%d/%d", &q.ID.Chain, &q.ID.Number)
		if err != nil || q.ID.String() != o.At || q.ID.Chain < 1 {
			err = fmt.Errorf("%q is neither a time nor a point", o.At)
		}
	case strings.HasPrefix(o.At, "-"):
		var ago time.Duration
		ago, err = parse.Duration(o.At[1:])
		q.At = now.Add(-ago)
	default:
		q.At, err = parse.Time(o.At)
	}
	if err != nil {
		return q, badAt(err)
	}
	return q, nil
}

// openPoint finds the point of a store that the options select, and presents it as a backup file. If there is none, the
// error says which points exist.
func openPoint(ctx context.Context, env Env, location string, topics []string, o PointOptions) (*input, error) {
	q, err := o.query(topics, env.Now())
	if err != nil {
		return nil, err
	}
	store, err := OpenStore(ctx, env, location)
	if err != nil {
		return nil, err
	}
	explain := func(err error) error {
		err = backupstore.Explain(ctx, store, err)
		if unusable, ok := errors.AsType[*backupstore.Unusable](err); ok {
			err = fmt.Errorf("%w with all selected topics: %s %s", backupstore.ErrNoPoint, unusable.Last.ID, o.whyUnusable(unusable.Last, topics))
		}
		switch {
		case errors.As(err, new(*backupstore.Damage)):
			return &Error{Damaged, err}
		case errors.Is(err, backupstore.ErrNoPoint):
			return &Error{NotFound, fmt.Errorf("%s: %w; %s", location, err, availablePoints(ctx, store))}
		}
		return err
	}
	env.Notice("reading the points of %s", location)
	view, err := backupstore.Find(ctx, store, q)
	if err != nil {
		return nil, explain(err)
	}
	// A time in the future was probably meant as local time, and would silently select the newest point. It must be
	// ahead of the store's times too, because this machine's clock may be behind.
	future := func(t time.Time) bool { return q.At.Sub(t) > ClockTolerance }
	if future(env.Now()) && future(view.Latest) && future(view.Head.Cut) {
		return nil, badAt(fmt.Errorf("%s is in the future", q.At.UTC().Format(time.RFC3339)))
	}
	env.Notice("using point %s", view.Point)
	backupFile, err := newPointReader(ctx, env, view, topics)
	if err != nil {
		return nil, err
	}
	backupFile.store = store
	backupFile.isNewest = o.At == "" && view.Skipped.Chain == 0
	in := &input{Reader: backupFile, stored: backupFile, size: backupFile.size, point: view.ID.String(), notes: o.notes(view, topics, q.At, env.Now())}
	in.finish = func(err error) error {
		err = backupFile.close(err)
		in.notes = append(in.notes, backupFile.report.Notes...)
		return explain(err)
	}
	return in, nil
}

// availablePoints says what can be restored from a store.
func availablePoints(ctx context.Context, store backupstore.Store) string {
	first, last, err := backupstore.Span(ctx, store)
	switch {
	case err != nil:
		return "its points cannot be listed: " + err.Error()
	case first.Chain == 0:
		return "it has none yet, or is not the location given to --follow, which holds the chain-* directories"
	}
	return fmt.Sprintf("its points range from %s to %s, and backups ls lists them", first, last)
}

// notes returns warnings for the restore's report if the chosen point v may not be what the user expects: it is much
// older than --at, a clock was wrong, the source's history changed, a later point had to be skipped, or topics are
// missing.
func (o *PointOptions) notes(v *backupstore.View, topics []string, at, now time.Time) (notes []string) {
	if gap := at.Sub(v.Head.Cut); gap > 2*time.Minute { // an idle backup has a point each minute
		notes = append(notes, fmt.Sprintf("the point is %s older than --at", display.Span(gap)))
	}
	if ahead := v.Latest.Sub(now); strings.HasPrefix(o.At, "-") && ahead > ClockTolerance {
		notes = append(notes, fmt.Sprintf("--at counts from this machine's clock, which is %s behind the newest point", display.Span(ahead)))
	}
	if v.Repeated {
		notes = append(notes, "the source's clock was set back, so another point may have been made at that time; backups ls shows their order")
	}
	if v.Former != 0 {
		notes = append(notes, fmt.Sprintf("the source's history changed after chain %d, so this point may be a clone's; backups ls shows the earlier points", v.Former))
	}
	if v.Skipped.Chain != 0 {
		note := fmt.Sprintf("the later point %s %s", v.Skipped, o.whyUnusable(v.Skipped, topics))
		if len(topics) == 0 {
			note += "; restore --allow-partial restores its other topics"
		}
		notes = append(notes, note)
	}
	if len(v.Missing) > 0 {
		notes = append(notes, fmt.Sprintf("the point lacks %s; topics restore takes each from the last point that has it", strings.Join(v.Missing, ", ")))
	}
	return notes
}

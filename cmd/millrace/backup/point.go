package backup

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/parse"
)

const storeHelp = "# Restoring from a continuous backup\n" +
	"STORE comes from backup --follow or cluster backup --follow. The newest point that has all selected topics is " +
	`used, or the last such point at or before --at. With -o json, "point" identifies it.` + "\n"

const atForms = "2026-11-30T10:00:05Z (UTC without a zone), -10m (ago), or a point such as 3/120"

// pointOptions select a point of a store.
type pointOptions struct {
	at      string
	partial bool // a point that lacks topics will do
}

func (o *pointOptions) define(fs *flag.FlagSet) {
	fs.StringVar(&o.at, "at", "", "restore from a STORE as of `TIME`: "+atForms)
}

func badAt(why error) error {
	return cli.Usagef("--at: %w; give %s; omit --at for the newest point", why, atForms)
}

// lacking returns the topics whose absence makes the restore point p unusable. These are the selected topics that p
// does not have or, if none is selected, those that the backup could not copy at that time. --allow-partial excuses
// topics that could not be copied, but not ones that did not exist.
func (o *pointOptions) lacking(p backupstore.Point, selected []string) []string {
	switch {
	case len(selected) > 0:
		return slices.DeleteFunc(slices.Clone(selected), func(topic string) bool {
			_, has := slices.BinarySearch(p.Topics, topic)
			return has || o.partial && slices.Contains(p.Missing, topic)
		})
	case o.partial:
		return nil
	}
	return p.Missing
}

// whyUnusable says which topics make the restore point p unusable. It "lacks" topics that the backup could not copy,
// and "has no topic" that did not exist at that time.
func (o *pointOptions) whyUnusable(p backupstore.Point, selected []string) string {
	lacking := o.lacking(p, selected)
	if slices.ContainsFunc(lacking, func(topic string) bool { return slices.Contains(p.Missing, topic) }) {
		return "lacks " + strings.Join(lacking, ", ")
	}
	return "has no topic " + strings.Join(lacking, ", ")
}

// query builds the search for a restore point from --at, which is a point's ID, a time, or a duration before now. The
// point must have the given topics, or be complete if none is given. Only the files of those topics are wanted, besides
// the users and every topic's settings.
func (o *pointOptions) query(topics []string, now time.Time) (q backupstore.Query, err error) {
	selected := func(topic string) bool { return backupfile.Selects(topics, topic) }
	q.Usable = func(p backupstore.Point) bool { return len(o.lacking(p, topics)) == 0 }
	q.Wanted = func(key string) bool {
		return key == guard.File || path.Base(key) == catalog.File || selected(topicOf(key))
	}
	switch {
	case o.at == "":
	case strings.Contains(o.at, "/"):
		_, err = fmt.Sscanf(o.at, "%d/%d", &q.ID.Chain, &q.ID.Number)
		if err != nil || q.ID.String() != o.at || q.ID.Chain < 1 {
			err = fmt.Errorf("%q is neither a time nor a point", o.at)
		}
	case strings.HasPrefix(o.at, "-"):
		var ago time.Duration
		ago, err = parse.Duration(o.at[1:])
		q.At = now.Add(-ago)
	default:
		q.At, err = parse.Time(o.at)
	}
	if err != nil {
		return q, badAt(err)
	}
	return q, nil
}

// input is an archive that is being restored.
type input struct {
	io.Reader
	size   int64  // 0 = unknown
	point  string // of a store
	notes  []string
	stored *pointArchive // the Reader, if it comes from a store

	// finish releases it, and completes notes. It takes the restore's error, and returns that or its cause.
	finish func(error) error
}

// openInput opens what a restore reads: an archive file, standard input for -, or a point of a continuous backup if
// name is a directory or URL. For a store it limits the process's memory until the input is finished. The options that
// select a point are an error for an archive.
func openInput(ctx context.Context, c *cli.Call, name string, topics []string, o pointOptions) (*input, error) {
	info, err := os.Stat(name)
	if backupstore.IsURL(name) || name != "-" && err == nil && info.IsDir() {
		undoLimit := limitMemory(c)
		in, err := openPoint(ctx, c, name, topics, o)
		if err != nil {
			undoLimit()
			return nil, err
		}
		finish := in.finish
		in.finish = func(err error) error {
			defer undoLimit()
			return finish(err)
		}
		return in, nil
	}
	from, size, err := openArchive(c, name)
	if err != nil {
		return nil, err
	}
	finish := func(err error) error {
		_ = from.Close() // opened read-only
		return err
	}
	if o != (pointOptions{}) {
		return nil, finish(cli.Usagef("%s is an archive of one moment; --at and --allow-partial need the store of a backup with --follow", name))
	}
	return &input{Reader: from, size: size, finish: finish}, nil
}

// openPoint finds the point of a store that the options select, and presents it as an archive. If there is none, the
// error says which points exist.
func openPoint(ctx context.Context, c *cli.Call, location string, topics []string, o pointOptions) (*input, error) {
	q, err := o.query(topics, c.Now())
	if err != nil {
		return nil, err
	}
	store, err := openStore(ctx, c, location)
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
			return cli.WithCode(cli.ExitDamage, err)
		case errors.Is(err, backupstore.ErrNoPoint):
			return cli.WithCode(cli.ExitNotFound, fmt.Errorf("%s: %w; %s", location, err, availablePoints(ctx, store)))
		}
		return err
	}
	c.Notice("reading the points of %s", location)
	view, err := backupstore.Find(ctx, store, q)
	if err != nil {
		return nil, explain(err)
	}
	// A time in the future was probably meant as local time, and would silently select the newest point. It must be
	// ahead of the store's times too, because this machine's clock may be behind.
	future := func(t time.Time) bool { return q.At.Sub(t) > clockTolerance }
	if future(c.Now()) && future(view.Latest) && future(view.Head.Cut) {
		return nil, badAt(fmt.Errorf("%s is in the future", q.At.UTC().Format(time.RFC3339)))
	}
	c.Notice("using point %s", view.Point)
	archive, err := newPointArchive(ctx, c, view, topics)
	if err != nil {
		return nil, err
	}
	in := &input{Reader: archive, stored: archive, size: archive.size, point: view.ID.String(), notes: o.notes(view, topics, q.At, c.Now())}
	in.finish = func(err error) error {
		err = archive.close(err)
		in.notes = append(in.notes, archive.report.Notes...)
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
func (o *pointOptions) notes(v *backupstore.View, topics []string, at, now time.Time) (notes []string) {
	if gap := at.Sub(v.Head.Cut); gap > 2*time.Minute { // an idle backup has a point each minute
		notes = append(notes, fmt.Sprintf("the point is %s older than --at", cli.HumanSpan(gap)))
	}
	if ahead := v.Latest.Sub(now); strings.HasPrefix(o.at, "-") && ahead > clockTolerance {
		notes = append(notes, fmt.Sprintf("--at counts from this machine's clock, which is %s behind the newest point", cli.HumanSpan(ahead)))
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

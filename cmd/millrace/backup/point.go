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

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/guard"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/internal/emptyflag"
	"github.com/millrace-mq/millrace/internal/base/parse"
	"github.com/millrace-mq/millrace/internal/broker/backupstore"
)

const storeHelp = "STORE comes from backup --follow or cluster backup --follow. The last point at or before --at is used, or else the newest one. " +
	`With -o json, "point" identifies it.` + "\n"

const atForms = "2026-11-30T10:00:05Z (UTC without a zone), -10m (ago), or a point such as 3/120"

// pointOptions select a point of a store.
type pointOptions struct {
	at      string
	partial bool // a point that lacks topics will do
}

func (o *pointOptions) define(fs *flag.FlagSet) {
	fs.StringVar(&o.at, "at", "", "restore from a STORE as of `TIME`: "+atForms)
	emptyflag.Refuse(fs, "at")
}

func badAt(why error) error {
	return cli.Usagef("--at: %w; give %s; omit --at for the newest point", why, atForms)
}

// query selects a point that has the topics, or all topics if there are none.
func (o *pointOptions) query(topics []string, now time.Time) (q backupstore.Query, err error) {
	selected := func(topic string) bool { return len(topics) == 0 || slices.Contains(topics, topic) }
	q.Usable = func(p backupstore.Point) bool { return o.partial || !slices.ContainsFunc(p.Missing, selected) }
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
	if err == nil && q.At.After(now.Add(time.Minute)) { // probably local time, which would select the newest point
		err = fmt.Errorf("%s is in the future", q.At.UTC().Format(time.RFC3339))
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

// openInput opens a file, standard input for -, or a point of a store.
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

// openPoint selects a point of a store.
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
		switch {
		case errors.As(err, new(*backupstore.Damage)):
			return cli.WithCode(cli.ExitDamage, backupstore.Explain(ctx, store, err))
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
	c.Notice("using point %s", view.Point)
	archive, err := newPointArchive(ctx, c, view, topics)
	if err != nil {
		return nil, err
	}
	in := &input{Reader: archive, stored: archive, size: archive.size, point: view.ID.String(), notes: pointNotes(view, q.At)}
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

// pointNotes says how a point falls short of what was asked for.
func pointNotes(v *backupstore.View, at time.Time) (notes []string) {
	if gap := at.Sub(v.Head.Cut); gap > 2*time.Minute { // an idle backup has a point each minute
		notes = append(notes, fmt.Sprintf("the point is %s older than --at", cli.HumanSpan(gap)))
	}
	if len(v.Skipped.Missing) > 0 {
		notes = append(notes, fmt.Sprintf("the later point %s lacks %s; restore --allow-partial restores its other topics", v.Skipped, strings.Join(v.Skipped.Missing, ", ")))
	}
	if len(v.Missing) > 0 {
		notes = append(notes, fmt.Sprintf("the point lacks %s; topics restore takes each from the last point that has it", strings.Join(v.Missing, ", ")))
	}
	return notes
}

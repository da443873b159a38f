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
	"github.com/millrace-mq/millrace/cmd/millrace/pace"
	"github.com/millrace-mq/millrace/internal/base/parse"
	"github.com/millrace-mq/millrace/internal/broker/backupfile"
	"github.com/millrace-mq/millrace/internal/broker/backupstore"
	"github.com/millrace-mq/millrace/storage/vfs"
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
	size  int64  // 0 = unknown
	point string // of a store
	notes []string

	// finish releases it, and completes notes. It takes the restore's error, and returns that or its cause.
	finish func(error) error
}

// openInput opens a file, standard input for -, or a point of a store.
func openInput(ctx context.Context, c *cli.Call, name string, topics []string, o pointOptions) (*input, error) {
	info, err := os.Stat(name)
	if backupstore.IsURL(name) || name != "-" && err == nil && info.IsDir() {
		return openPoint(ctx, c, name, topics, o)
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

// openPoint makes an archive of a point while it is read, so that all checks of an archive apply.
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
	in := &input{point: view.ID.String(), notes: pointNotes(view, q.At)}
	copying, stop := context.WithCancel(ctx)
	s, err := snapshotOf(copying, view, topics, c.Now)
	if err != nil {
		stop()
		return nil, explain(err)
	}
	from, to := io.Pipe()
	in.Reader, in.size = from, s.total()
	copied, report := make(chan error, 1), &Report{}
	go func() {
		cp := copier{snapshot: s, report: report, w: newWriter(to, view.Head.Created, pace.New(0, c.Now), func(int64) {})}
		err := cp.copy(copying, view.Head)
		copied <- errors.Join(err, to.CloseWithError(err), s.release())
	}()
	in.finish = func(err error) error {
		stop()
		err = errors.Join(err, from.CloseWithError(context.Canceled))
		cause := <-copied
		in.notes = append(in.notes, report.Notes...)
		if err != nil && cause != nil && !errors.Is(cause, context.Canceled) {
			return explain(cause)
		}
		return err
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

// snapshotOf opens the files of a point. Topics that are not selected keep only their settings, from which a restore
// learns that they exist.
func snapshotOf(ctx context.Context, view *backupstore.View, topics []string, now func() time.Time) (*snapshot, error) {
	tree, err := newVirtualTree()
	if err != nil {
		return nil, err
	}
	for _, f := range view.Files {
		place, err := backupfile.PlaceOf(f.Name)
		if err != nil {
			return nil, cli.WithCode(cli.ExitDamage, err)
		}
		if slices.Contains(view.Missing, place.Topic) {
			continue
		}
		err = tree.add(f.Name, f.Data, func(empty vfs.File) (vfs.File, error) {
			r := f.Reader()
			return storedFile{empty, f.Size, func(p []byte, pos int64) (int, error) { return r.ReadAt(ctx, p, pos) }}, nil
		})
		if err != nil {
			return nil, err
		}
	}
	s, err := tree.snapshot(ctx, snapshot{now: now, exact: true})
	if err != nil {
		return nil, err
	}
	for _, t := range s.topics {
		if len(topics) > 0 && !slices.Contains(topics, t.Name) {
			t.parts = nil
		}
	}
	return s, nil
}

// storedFile is a file of a point. The embedded file is empty.
type storedFile struct {
	vfs.File
	size int64
	read func(p []byte, pos int64) (int, error)
}

// Size implements vfs.File.
func (f storedFile) Size() (int64, error) { return f.size, nil }

// ReadAt implements vfs.File.
func (f storedFile) ReadAt(p []byte, pos int64) (int, error) { return f.read(p, pos) }

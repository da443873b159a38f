package backup

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/logqueue"
	"github.com/millrace-mq/millrace/internal/platform"
	"github.com/millrace-mq/millrace/internal/safetext"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txncall"
	"github.com/millrace-mq/millrace/storage/nodefile"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Backup is the command backup.
var Backup = cli.Command{
	Name:    "backup",
	Offline: true,
	Args:    "DATA_DIR [FILE | -]",
	MinArgs: 1, MaxArgs: 2,
	Summary: "Back up a data directory, even while its broker runs",
	Help: "# What is backed up\n" +
		"The backup is a snapshot at one point in time, the cut. It holds everything that was acknowledged as durable " +
		"before backup started, and nothing appended after the cut.\n" +
		"That includes topic settings, queue state, committed offsets, delayed messages and producer state, as well as " +
		"archive/ and quarantine/. The broker may be running or stopped. Segments that retention or compaction remove " +
		"meanwhile are copied as they were.\n" +
		usersHelp +
		"# The file\n" +
		"FILE is a tar file, or - for standard output.\n" +
		"Every frame is verified. Damage stops the backup, unless --allow-damage is given. The archive is written as " +
		"FILE.*.unfinished and replaces FILE when it is complete and durable; a named pipe or device is written " +
		"directly. One file per segment is held open until it is copied.\n" +
		followHelp +
		"# Output and exit codes\n" +
		"With -o json: " +
		`{"file","cut","topics","partitions":[{"topic","id","partition","epoch","start","end","index","segments","frames","records","bytes"}],"files","bytes","damage":[{"file","pos","why"}],"notes":[],"seconds"}, ` +
		"on standard error if the archive goes to standard output.\n" +
		"The exit code is 6 if there is damage.",
	Prepare: `millrace produce orders hi -q; rm -rf restored orders.tar`,
	Examples: "millrace backup data orders.tar --topic orders # one topic of a running broker\n" +
		"millrace backup data - --rate 50MiB > all.tar # everything, rate-limited, to standard output",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var o backupOptions
		o.define(fs)
		fs.BoolVar(&o.survivor, "survivor", false, "copy a stopped member of a cluster that has lost its majority")
		return func(ctx context.Context, c *cli.Call) error {
			c.Stderr = logqueue.Attach(c.Stderr, logqueue.CommandWait)
			if err := o.check(fs, c.Args[1:]); err != nil {
				return err
			}
			return backup(ctx, c, &o)
		}
	},
}

// printBackup prints the report of a backup, to stderr if the archive itself went to stdout. If damaged data was
// copied, it returns an error with the exit code for damage.
func printBackup(c *cli.Call, report *Report) error {
	if report.File == "-" {
		c.Stdout = c.Stderr
	}
	if err := c.Object(report, func(w io.Writer) { report.print(w, "copied to "+report.File) }); err != nil || len(report.Damage) == 0 {
		return err
	}
	return cli.WithCode(cli.ExitDamage, nil)
}

// Restore is the command restore.
var Restore = cli.Command{
	Name:    "restore",
	Offline: true,
	Args:    "FILE | STORE | - DATA_DIR",
	MinArgs: 2, MaxArgs: 2,
	Summary: "Restore a backup into a data directory",
	Help: "# The data directory\n" +
		"DATA_DIR must be missing or empty. The archive is unpacked into DATA_DIR/restore-*.unfinished, where every " +
		"file's SHA-256, every log and every frame is checked. One rename then completes the restore.\n" +
		"The data directory gets a new identity. Its logs continue from the end of the backup under the next epoch, so " +
		"readers and groups past that end get LOST_SUFFIX instead of different messages at offsets they have read.\n" +
		"# Selecting topics\n" +
		"With --topic, only those topics are restored, and DATA_DIR may also be the data directory of a stopped " +
		"standalone broker that has no topic of that name. For a cluster or a running broker, use topics restore. --as " +
		"renames the topic. An archive of cluster backup gives a standalone broker's directory. Only a new directory " +
		"gets the backup's users.\n" +
		storeHelp +
		expiryHelp +
		"# Failures\n" +
		"An archive that is damaged, truncated, of a newer format or holds foreign files is refused, and nothing is " +
		"left. A killed restore leaves only DATA_DIR/restore-*.unfinished. A restore from a STORE that was interrupted " +
		"continues when it is run again.\n" +
		"# Output and exit codes\n" +
		"With -o json it prints the same fields as backup. The exit code is 6 if the archive is refused.",
	Prepare: `millrace produce orders hi -q; rm -rf restored orders.tar; millrace backup data orders.tar --topic orders -q`,
	Examples: "millrace restore orders.tar restored # into a new directory\n" +
		"millrace restore orders.tar restored --topic orders --as orders.old # into an existing one, under another name",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var o restoreOptions
		topicsVar(fs, &o.topics, "restore only `TOPIC`; repeatable")
		fs.StringVar(&o.as, "as", "", "restore the topic under `NAME`")
		fs.BoolVar(&o.allow, "allow-damage", false, "restore an archive of damaged data made with backup --allow-damage")
		allowExpiryVar(fs, &o.allowExpiry)
		o.point.define(fs)
		fs.BoolVar(&o.point.partial, "allow-partial", false, "use a point of a STORE even if it lacks topics")
		settings := verb.NewSettings(protocol.Settings)
		fs.Var(settings, "set", "change retention or ttl of all restored topics, as `NAME=VALUE`; repeatable")
		return func(ctx context.Context, c *cli.Call) error {
			c.Stderr = logqueue.Attach(c.Stderr, logqueue.CommandWait)
			o.settings = settings.List
			for _, s := range o.settings {
				if s.ID != protocol.SettingRetention && s.ID != protocol.SettingTTL {
					return cli.Usagef("restore: --set changes only retention and ttl; change other settings once the broker runs")
				}
			}
			if slices.Contains(o.topics, txncall.Topic) {
				return cli.Usagef("restore: %s is only restored together with all other topics", txncall.Topic)
			}
			if o.as != "" && len(o.topics) != 1 {
				return cli.Usagef("restore: --as renames one topic; select it with --topic")
			}
			if o.as != "" {
				if err := protocol.ValidClientTopic(o.as); err != nil {
					return cli.Usagef("restore: --as: %w", err)
				}
			}
			o.now = c.Now
			verb.WarnOfOwner(c, c.Args[1])
			report, point, err := restoreFile(ctx, c, o)
			if err != nil {
				return err
			}
			result := struct {
				*Report
				Point string `json:"point,omitempty"`
			}{report, point}
			if err := c.Object(result, func(w io.Writer) { report.print(w, "restored to "+c.Args[1]) }); err != nil || len(report.Damage) == 0 {
				return err
			}
			return cli.WithCode(cli.ExitDamage, nil)
		}
	},
}

// topicList is a repeatable flag of topic names.
type topicList struct{ names *[]string }

// Set accepts a name.
func (l topicList) Set(name string) error {
	if err := protocol.ValidTopic(name); err != nil {
		return err
	}
	if !slices.Contains(*l.names, name) {
		*l.names = append(*l.names, name)
	}
	return nil
}

// String returns the names.
func (l topicList) String() string {
	if l.names == nil { // package flag calls String on the zero value
		return ""
	}
	return strings.Join(*l.names, ",")
}

func topicsVar(fs *flag.FlagSet, list *[]string, usage string) {
	fs.Var(topicList{list}, "topic", usage)
}

// print writes the report as text: notes, damage, a line for each topic, and the totals. what begins the last line.
func (r *Report) print(w io.Writer, what string) {
	var records, bytes int64
	for i := range r.Partitions {
		records += r.Partitions[i].Records
		bytes += r.Partitions[i].Bytes
	}
	for _, note := range r.Notes {
		fmt.Fprintf(w, "note    %s\n", cli.Printable(note))
	}
	for i := range r.Damage {
		fmt.Fprintf(w, "DAMAGE  %s\n", cli.Printable(r.Damage[i].Error()))
	}
	// The partitions of a topic are adjacent, so each iteration sums up one topic.
	for i := 0; i < len(r.Partitions); {
		first, n, count := &r.Partitions[i], int64(0), 0
		for ; i < len(r.Partitions) && r.Partitions[i].ID == first.ID; i++ {
			n += r.Partitions[i].Records
			count++
		}
		fmt.Fprintf(w, "%s: %s, %s\n", first.Topic, cli.Plural(count, "partition"), cli.Plural(int(n), "record"))
	}
	fmt.Fprintf(w, "%s: %s, %s, %s of logs, as of %s\n", what, cli.Plural(r.Topics, "topic"), cli.Plural(int(records), "record"), cli.HumanSize(bytes),
		r.Cut.UTC().Format(time.RFC3339Nano))
}

// backupOptions specify what is copied.
type backupOptions struct {
	dataDir string   // empty for a cluster
	topics  []string // empty = all
	rate    int64    // bytes per second; 0 = no limit
	allow   bool     // damage

	noUsers  bool
	survivor bool // the directory is a member's
	followOptions
}

// define adds the flags of both backup commands.
func (o *backupOptions) define(fs *flag.FlagSet) {
	topicsVar(fs, &o.topics, "copy only `TOPIC`; repeatable")
	rateVar(fs, &o.rate, "copy at most `SIZE` per second, such as 50MiB; 0 = no limit")
	fs.BoolVar(&o.allow, "allow-damage", false, "copy damaged data and report where it is")
	fs.BoolVar(&o.noUsers, "no-users", false, "leave out users, tokens and rules")
	o.followOptions.define(fs)
}

// backup copies the data directory c.Args[0]: once to an archive, or with --follow continuously to a store.
func backup(ctx context.Context, c *cli.Call, o *backupOptions) (err error) {
	dir := c.Args[0]
	tree, err := openDirectory(ctx, dir)
	if err != nil {
		return err
	}
	if o.follow != "" {
		if err := tree.Close(); err != nil { // each round opens it again
			return err
		}
		if isInside(o.follow, dir) {
			warn(c, "the store %s is inside the data directory, and would be lost with it; choose another disk", o.follow)
		}
		return follow(ctx, c, pathSource(dir, !o.noUsers, c.Now), directoryName(dir), o)
	}
	o.dataDir = dir
	work := backupStandalone
	if o.survivor {
		work = backupSurvivor
	}
	report, err := work(ctx, c, tree, o)
	if err = errors.Join(err, tree.Close()); err != nil {
		return err
	}
	return printBackup(c, report)
}

// backupStandalone takes a snapshot of a standalone broker's data directory, which may be in use, and writes it as an
// archive to c.Args[1].
func backupStandalone(ctx context.Context, c *cli.Call, tree vfs.FS, o *backupOptions) (*Report, error) {
	m, err := directorySource(tree, o.topics, c.Now)(ctx, nil)
	if err != nil {
		return nil, err
	}
	if !o.noUsers {
		if err := m.addUsers(tree); err != nil {
			return nil, errors.Join(err, m.close())
		}
	}
	report, err := writeArchive(ctx, c, c.Args[1], m, o)
	return report, errors.Join(err, m.close())
}

// writeArchive copies a snapshot to a file, with progress, and returns the report. Its notes tell the operator what the
// archive lacks, or holds that is secret.
func writeArchive(ctx context.Context, c *cli.Call, file string, m *cutSnapshot, o *backupOptions) (*Report, error) {
	report := &Report{File: file, Cut: m.head.Cut, Partitions: []PartitionCopy{}, Damage: []Damage{}, Notes: []string{}}
	if m.access != nil {
		report.note("the archive holds users, tokens and rules with their password keys; store it securely")
	}
	if m.levelAssumed {
		report.note("%s", levelAssumedWarning)
	}
	p := c.StartProgress("backup", "bytes", m.total())
	defer p.Finish()
	err := write(c, file, func(w io.Writer) error {
		w = spreadIfShared(w, o.dataDir)
		cp := copier{snapshot: m.snapshot, allow: o.allow, report: report, w: newWriter(w, m.head.Created, concurrent.NewPace(float64(o.rate), c.Now), p.Add)}
		return cp.copy(ctx, m.head)
	})
	report.Notes = append(report.Notes, m.head.Gaps(report.Partitions)...)
	report.Seconds = c.Now().Sub(m.head.Created).Seconds()
	return report, err
}

// nodeID returns the id of a data directory, which records an archive's origin. It is empty if it cannot be read.
func nodeID(tree vfs.FS) string {
	body, _, err := sealed.ReadEither(tree, "NODE", "node", nodefile.Version)
	if err != nil || len(body) > backupfile.MaxHead {
		return ""
	}
	return nodeOf(body)
}

// nodeOf is the id in the body of a NODE file, as 16 hex digits; empty when there is none.
func nodeOf(body []byte) string {
	var node struct {
		ID uint64 `json:"id"`
	}
	if err := json.Unmarshal(body, &node); err != nil || node.ID == 0 {
		return ""
	}
	return fmt.Sprintf("%016x", node.ID)
}

// write calls work to write an archive to a file, or to standard output for -.
func write(c *cli.Call, file string, work func(io.Writer) error) error {
	if file == "-" {
		return toStdout(c, work)
	}
	return toFile(file, work)
}

// toStdout writes an archive to standard output, which must not be a terminal. A file that the shell has created is made
// private first, like one that is named.
func toStdout(c *cli.Call, work func(io.Writer) error) error {
	f, ok := safetext.Raw(c.Stdout).(*os.File)
	if !ok {
		return work(c.Stdout)
	}
	switch info, err := f.Stat(); {
	case err != nil:
		return err
	case info.Mode()&os.ModeCharDevice != 0:
		return cli.Usagef("backup: standard output is a terminal; specify a file")
	case info.Mode().IsRegular() && info.Mode().Perm()&0o077 != 0:
		if err := f.Chmod(0o600); err != nil {
			return fmt.Errorf("others could read the backup: %w; set umask 077 before the shell creates the file, or name the file instead of redirecting to it", err)
		}
	}
	return work(c.Stdout)
}

// toFile writes to a temporary file, syncs it and renames it to name, so that a failed backup leaves an earlier archive
// intact. An existing named pipe or device is written to directly.
func toFile(name string, work func(io.Writer) error) error {
	if info, err := os.Stat(name); err == nil && !info.Mode().IsRegular() {
		return toDevice(name, info.Mode(), work)
	}
	dir := filepath.Dir(name)
	f, err := os.CreateTemp(dir, filepath.Base(name)+".*.unfinished")
	if errors.Is(err, fs.ErrNotExist) {
		return cli.WithCode(cli.ExitNotFound, err)
	}
	if err != nil {
		return err
	}
	err = work(f)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = os.Rename(f.Name(), name)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	// Sync the directory, so that the rename is durable.
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	serr := platform.SyncDir(d)
	if serr != nil {
		serr = fmt.Errorf("%s is complete, but its directory entry may not be durable: %w", name, serr)
	}
	return errors.Join(serr, d.Close())
}

// toDevice writes into a pipe or a device.
func toDevice(name string, mode fs.FileMode, work func(io.Writer) error) error {
	if mode.IsDir() {
		return cli.Usagef("backup: %s is a directory; specify a file", name)
	}
	f, err := os.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	err = work(f)
	if err == nil && mode&os.ModeDevice != 0 && mode&os.ModeCharDevice == 0 { // a disk
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// restoreFile restores the archive or store c.Args[0] into the data directory c.Args[1], and shows the progress. For a
// store, which a continuous backup has written, it also returns the ID of the restore point that was used.
func restoreFile(ctx context.Context, c *cli.Call, o restoreOptions) (report *Report, point string, err error) {
	name, dir := c.Args[0], c.Args[1]
	from, err := openInput(ctx, c, name, o.topics, o.point)
	if err != nil {
		return nil, "", err
	}
	began := c.Now()
	archive := from.Reader
	if o.stored = from.stored; o.stored == nil { // otherwise the download shows its progress
		p := c.StartProgress("restore", "bytes", from.size)
		defer p.Finish()
		archive = &counted{from, p}
	}
	report, err = restore(ctx, archive, dir, o)
	err = from.finish(err)
	if report != nil {
		report.File, report.Seconds = name, c.Now().Sub(began).Seconds()
		report.Notes = append(report.Notes, from.notes...)
	}
	return report, from.point, err
}

// openArchive opens a file, or standard input for -. The size is 0 if it is unknown.
func openArchive(c *cli.Call, name string) (from io.ReadCloser, size int64, err error) {
	if name == "-" {
		return io.NopCloser(c.Stdin), 0, nil
	}
	f, err := os.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, 0, cli.WithCode(cli.ExitNotFound, err)
	}
	if err != nil {
		return nil, 0, err
	}
	if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
		size = info.Size()
	}
	return f, size, nil
}

// counted reports the bytes read as progress.
type counted struct {
	r io.Reader
	p *cli.Progress
}

// Read implements io.Reader.
func (c *counted) Read(b []byte) (int, error) {
	n, err := c.r.Read(b)
	c.p.Add(int64(n))
	return n, err
}

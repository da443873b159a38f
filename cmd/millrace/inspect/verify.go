package inspect

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"

	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/repair"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

// VerifyCommand is the command verify.
var VerifyCommand = cli.Command{
	Name:    "verify",
	Offline: true,
	Args:    "DIR",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Check every byte of a data directory",
	Help: "# What is checked\n" +
		"DIR is a data directory, or one topic or partition in it. The command checks every frame's checksum, the order " +
		"of frames, manifests, indexes and checkpoints. Every topic must have readable settings and all of its " +
		"partitions. Nothing is changed. A data directory that a broker holds is refused.\n" +
		"# Output and exit codes\n" +
		"With -o json: " +
		`{"ok","partitions","segments","archived","frames","records","bytes","damage":[{"file","pos","from","to","kind"}],"notes":[]}; ` +
		"from and to are the offsets [from, to) that cannot be read, with to = from if the end is unknown. Notes are " +
		"conditions that the next start corrects.\n" +
		"Exit code 6 when there is damage; millrace repair shows what is lost and accepts the loss.",
	Prepare:  `millrace produce orders hi -q; rm -rf restored orders.tar; millrace backup data orders.tar --topic orders -q; millrace restore orders.tar restored -q`,
	Examples: `millrace verify restored # every byte; exit code 6 when there is damage`,
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(ctx context.Context, c *cli.Call) error {
			facts, err := Verify(ctx, c, c.Args[0])
			if err != nil {
				return err
			}
			if err := c.Object(facts, func(w io.Writer) { PrintReport(w, facts) }); err != nil || facts.OK {
				return err
			}
			return cli.WithCode(cli.ExitDamage, nil)
		}
	},
}

// Verify checks a data directory, a topic or a partition, and shows the progress.
//
// Errors: a missing or invalid directory, with its exit code; those of repair.Verify.
func Verify(ctx context.Context, c *cli.Call, dir string) (repair.Report, error) {
	switch info, err := os.Stat(dir); {
	case errors.Is(err, fs.ErrNotExist):
		return repair.Report{}, cli.WithCode(cli.ExitNotFound, err)
	case err != nil:
		return repair.Report{}, err
	case !info.IsDir():
		return repair.Report{}, cli.Usagef("verify: %s is not a directory", dir)
	}
	finish := func() {}
	report, err := repair.Verify(ctx, dir, repair.Watcher{Notice: c.Notice, Progress: func(total int64) func(int64) {
		p := c.StartProgress("verify", "bytes", total)
		finish = p.Finish
		return p.Add
	}})
	finish()
	return report, withExitCode(err)
}

// withExitCode gives an error of package repair its exit code.
func withExitCode(err error) error {
	if errors.As(err, new(repair.NotFound)) {
		return cli.WithCode(cli.ExitNotFound, err)
	}
	return err
}

// PrintReport writes the result of Verify as text.
func PrintReport(w io.Writer, f repair.Report) {
	for _, note := range f.Notes {
		fmt.Fprintf(w, "note    %s\n", cli.Printable(note))
	}
	for _, d := range f.Damage {
		place := ""
		if path.Ext(d.File) == logSuffix { // other files have no offsets
			place = fmt.Sprintf(" at %d, offsets [%d, %d)", d.Pos, d.From, d.To)
			if d.To <= d.From {
				place = fmt.Sprintf(" at %d, from offset %d on", d.Pos, d.From)
			}
		}
		fmt.Fprintf(w, "DAMAGE  %s%s: %s\n", cli.Printable(d.File), place, cli.Printable(d.Kind))
	}
	verdict := "ok"
	if !f.OK {
		fmt.Fprintf(w, "advice  restore a backup, or %s\n", health.RepairAdvice)
		verdict = fmt.Sprintf("DAMAGED in %s", cli.Plural(len(f.Damage), "place"))
	}
	segments := cli.Plural(f.Segments, "segment")
	if f.Archived > 0 {
		segments += fmt.Sprintf(" (%d archived)", f.Archived)
	}
	fmt.Fprintf(w, "%s: %s, %s, %s, %s, %s\n", verdict, cli.Plural(f.Partitions, "partition"), segments,
		cli.Plural(int(f.Frames), "frame"), cli.Plural(int(f.Records), "record"), cli.HumanSize(f.Bytes))
}

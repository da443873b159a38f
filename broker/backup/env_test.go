package backup

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// quiet returns an environment whose messages nobody reads.
func quiet() Env { return speaking(io.Discard, io.Discard) }

// speaking returns an environment that prints a line for each notice and warning.
func speaking(notices, warnings io.Writer) Env {
	printer := func(w io.Writer) func(string, ...any) {
		return func(format string, args ...any) { fmt.Fprintf(w, format+"\n", args...) }
	}
	call := &cli.Call{World: cli.World{Now: time.Now}, Quiet: true}
	return Env{Now: time.Now, Notice: printer(notices), Warn: printer(warnings), ErrorText: cli.ErrorText,
		Progress: func(label string, total int64) Progress { return call.StartProgress(label, "bytes", total) }}
}

// hear redirects the messages of a follower.
func hear(f *follower, notices, warnings io.Writer) {
	env := speaking(notices, warnings)
	f.env.Notice, f.env.Warn = env.Notice, env.Warn
}

// directorySource cuts a standalone broker's disk, without its users.
func directorySource(tree vfs.FS, topics []string, now func() time.Time) cutter {
	return func(ctx context.Context, resume resumeFunc) (*snapshot, error) {
		return cutStandalone(ctx, tree, Options{Topics: topics, NoUsers: true}, now, resume)
	}
}

// clusterToFile writes a backup of the cluster that cl leads to.
func clusterToFile(ctx context.Context, cl rpc.Asker, file string, o Options) (*Report, error) {
	s := &clusterSource{reader: cl, topics: o.Topics, users: o.copiesUsers(), once: true, now: time.Now}
	return ToFile(ctx, quiet(), Source{cut: s.cut}, file, o)
}

// survivorToFile writes a backup of a member's disk.
func survivorToFile(ctx context.Context, disk vfs.FS, file string) (*Report, error) {
	o := Options{Survivor: true}
	return ToFile(backupfile.WithMount(ctx, "data", disk), quiet(), FromDirectory(quiet(), "data", o), file, o)
}

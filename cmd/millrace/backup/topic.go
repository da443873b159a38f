package backup

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/logqueue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/clusterinfo"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// RestoreTopic is the command topics restore.
var RestoreTopic = cli.Command{
	Name:    "topics restore",
	Args:    "TOPIC FILE | STORE | -",
	MinArgs: 2, MaxArgs: 2,
	Summary: "Restore a topic from a backup into a running broker or cluster",
	Help: "# What is restored\n" +
		"FILE comes from backup or cluster backup. The topic gets its messages, settings, schema, queues, group offsets, " +
		"delayed messages and recurring schedules as of the backup, and a new ID. It needs the admin right, and never " +
		"replaces an existing topic.\n" +
		"Transactions that were pending at the cut are reported, not completed. A dead-letter topic is restored " +
		"separately. With --as, dead letters go to NAME.dlq instead of TOPIC.dlq.\n" +
		"The broker checks the archive as restore does, and copies the topic to the nodes of its replicas. Only then is " +
		"the topic created, in one step, so an interrupted restore can be run again.\n" +
		storeHelp +
		expiryHelp +
		"# Output and exit codes\n" +
		"With -o json: " +
		`{"topic","id","cut","partitions","records","bytes","subscriptions","pending_transactions","notes":[]}. The exit ` +
		"code is 6 if the archive is refused, and 3 if it lacks the topic.",
	Prepare: `millrace produce orders hi -q; millrace backup data orders.tar --topic orders -q; millrace topics rm orders --yes`,
	Examples: "millrace topics restore orders orders.tar # after it was deleted\n" +
		"millrace topics restore orders orders.tar --as orders.old --set retention=90d # beside an existing one",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		as := fs.String("as", "", "restore the topic under `NAME`")
		var point pointOptions
		point.define(fs)
		var allowExpiry bool
		allowExpiryVar(fs, &allowExpiry)
		var rate int64
		rateVar(fs, &rate, "send at most `SIZE` per second, such as 50MiB; 0 = no limit")
		settings := verb.NewSettings(protocol.Settings)
		fs.Var(settings, "set", "change a topic setting, as `NAME=VALUE`; repeatable")
		return func(ctx context.Context, c *cli.Call) error {
			c.Stderr = logqueue.Attach(c.Stderr, logqueue.CommandWait)
			name := cmp.Or(*as, c.Args[0])
			if err := cmp.Or(protocol.ValidClientTopic(c.Args[0]), protocol.ValidClientTopic(name)); err != nil {
				return err
			}
			from, err := openInput(ctx, c, c.Args[1], c.Args[:1], point)
			if err != nil {
				return err
			}
			cl, err := verb.Open(ctx, c)
			if err != nil {
				return from.finish(err)
			}
			r := topicRestore{c: c, cl: cl, name: name, from: from, size: from.size, pace: concurrent.NewPace(float64(rate), c.Now), allowExpiry: allowExpiry}
			result, err := r.run(ctx, &clusterinfo.RestoreBegin{Source: c.Args[0], Settings: settings.List})
			if err = errors.Join(from.finish(err), cl.Close()); err != nil {
				return err
			}
			result.Notes = append(result.Notes, from.notes...)
			withPoint := struct {
				*clusterinfo.RestoreResult
				Point string `json:"point,omitempty"`
			}{result, from.point}
			return c.Object(withPoint, func(w io.Writer) { printRestored(w, result) })
		}
	},
}

func printRestored(w io.Writer, r *clusterinfo.RestoreResult) {
	for _, note := range r.Notes {
		fmt.Fprintf(w, "note    %s\n", cli.Printable(note))
	}
	fmt.Fprintf(w, "restored %s: %s, %s, %s, %s of logs, as of %s\n", r.Topic, cli.Plural(r.Partitions, "partition"), cli.Plural(int(r.Records), "record"),
		cli.Plural(r.Subscriptions, "queue"), cli.HumanSize(r.Bytes), r.Cut.Format(time.RFC3339Nano))
}

const (
	chunksAtOnce = clusterinfo.RestoreWindow / 2
	windowPoll   = 5 * time.Millisecond  // while the node has no room for more chunks
	statusPoll   = 50 * time.Millisecond // while it checks and copies
)

// topicRestore is the client's side of one restore.
type topicRestore struct {
	c    *cli.Call
	cl   rpc.Asker
	name string
	from io.Reader
	size int64 // of the archive; 0 = unknown
	pace *concurrent.Pace

	allowExpiry bool

	id     clusterinfo.RestoreID
	status clusterinfo.RestoreStatus // of the last poll
}

// run restores a topic into a running broker: it begins the restore, uploads the archive, waits until the broker has
// checked it, and commits. Meanwhile it keeps the restore alive, and it cancels the restore if it stops early.
func (r *topicRestore) run(ctx context.Context, m *clusterinfo.RestoreBegin) (*clusterinfo.RestoreResult, error) {
	if err := r.cl.Ask(ctx, protocol.OpRestoreBegin, r.name, m, &r.id); err != nil {
		return nil, err
	}
	tell := func(action clusterinfo.RestoreAction) func(context.Context) {
		return func(ctx context.Context) {
			_ = r.cl.Ask(ctx, protocol.OpRestoreStep, r.name, &clusterinfo.RestoreStep{Restore: r.id.Restore, Action: action}, nil) // if this fails, the restore expires by itself
		}
	}
	defer keepAlive(ctx, tell(clusterinfo.RestorePoll), tell(clusterinfo.RestoreCancel))()
	err := r.upload(ctx)
	if err == nil {
		err = r.await(ctx)
	}
	if err == nil {
		err = checkExpiry(r.status.Result.Expiring, r.allowExpiry)
	}
	if err != nil {
		r.c.Notice("%s was not restored", r.name)
		return nil, err
	}
	if err := r.cl.Ask(ctx, protocol.OpRestoreCommit, r.name, &r.id, nil); err != nil {
		// After anything but a definite refusal, the commit may have taken effect.
		if !errors.Is(err, protocol.Exists) && !errors.Is(err, protocol.BadRequest) && !errors.Is(err, protocol.Quota) {
			r.c.Notice("the restore is complete if millrace topics show %s gives the ID %s; otherwise run it again", r.name, r.status.Result.ID)
		}
		return nil, err
	}
	return r.status.Result, nil
}

// poll asks the broker for the restore's status at the given interval, until ready returns true or the restore has a
// result. If the broker reports that the restore has failed, that failure is the error.
func (r *topicRestore) poll(ctx context.Context, every time.Duration, ready func() bool) error {
	for {
		if err := r.cl.Ask(ctx, protocol.OpRestoreStep, r.name, &clusterinfo.RestoreStep{Restore: r.id.Restore}, &r.status); err != nil {
			return err
		}
		// Report damage by its detail and hint, because the error's own text would add a range of offsets.
		if e := r.status.Failure; e != nil && e.Code == protocol.Corrupt {
			return verb.Advised(strings.TrimSuffix(e.Detail+"; "+e.Hint, "; "), e)
		} else if e != nil {
			return e
		}
		if ready() || r.status.Result != nil {
			return nil
		}
		if err := concurrent.Sleep(ctx, every); err != nil {
			return err
		}
	}
}

// upload sends the archive in batches of concurrent chunks, and waits between batches until the node's window has room.
// The node stops reading at the archive's end, so whatever follows may remain unsent.
func (r *topicRestore) upload(ctx context.Context) error {
	p := r.c.StartProgress("upload", "bytes", r.size)
	defer p.Finish()
	buf := make([]byte, clusterinfo.RestoreChunkBytes)
	size := batchSize{1, chunksAtOnce}
	for next, more := uint64(0), true; more && r.status.Result == nil; {
		var batch []*clusterinfo.RestoreStep
		for ; more && len(batch) < size.chunks; next++ {
			n, err := io.ReadFull(r.from, buf)
			more = err == nil
			if !more && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
				return err
			}
			if err := r.pace.Wait(ctx, int64(n)); err != nil {
				return err
			}
			p.Add(int64(n))
			batch = append(batch, &clusterinfo.RestoreStep{Restore: r.id.Restore, Action: clusterinfo.RestoreWrite, Chunk: next, Data: string(buf[:n])})
		}
		send := func(m *clusterinfo.RestoreStep) error { return r.cl.Ask(ctx, protocol.OpRestoreStep, r.name, m, nil) }
		began := time.Now()
		if err := cmp.Or(concurrent.Errors(batch, chunksAtOnce, send)...); err != nil {
			return err
		}
		size.took(len(batch), time.Since(began))
		// Wait until the node's window has room for another full batch.
		if err := r.poll(ctx, windowPoll, func() bool { return next+chunksAtOnce <= r.status.Next+clusterinfo.RestoreWindow }); err != nil {
			return err
		}
	}
	return nil
}

// await waits until the broker has checked the uploaded topic and has copied it to the nodes of its replicas. The
// progress bar starts once the broker says how much there is to copy, and is left out if there is nothing.
func (r *topicRestore) await(ctx context.Context) error {
	r.c.Notice("checking the logs")
	if err := r.poll(ctx, statusPoll, func() bool { return r.status.ToCopy > 0 }); err != nil || r.status.ToCopy == 0 {
		return err
	}
	p := r.c.StartProgress("replicate", "bytes", r.status.ToCopy)
	defer p.Finish()
	var shown int64
	return r.poll(ctx, statusPoll, func() bool {
		p.Add(r.status.Copied - shown)
		shown = r.status.Copied
		return false
	})
}

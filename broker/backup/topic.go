package backup

import (
	"cmp"
	"context"
	"errors"
	"io"
	"time"

	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

const (
	chunksAtOnce = adminwire.RestoreWindow / 2
	windowPoll   = 5 * time.Millisecond  // while the node has no room for more chunks
	statusPoll   = 50 * time.Millisecond // while it checks and copies
)

// RestoredTopic is the result of RestoreIntoBroker.
type RestoredTopic struct {
	*adminwire.RestoreResult
	Point string `json:"point,omitempty"` // of a store
}

// RestoreIntoBroker restores the only topic of o from the backup file or store name into a running broker or cluster.
// The name - is standard input.
func RestoreIntoBroker(ctx context.Context, env Env, name string, o RestoreOptions) (*RestoredTopic, error) {
	from, err := openInput(ctx, env, name, o.Topics, o.Point)
	if err != nil {
		return nil, err
	}
	cl, err := env.Connect(ctx)
	if err != nil {
		return nil, from.finish(err)
	}
	r := topicRestore{env: env, cl: raw.Of(cl), name: cmp.Or(o.As, o.Topics[0]), from: from, size: from.size,
		pace: concurrent.NewPace(float64(o.Rate), env.Now), allowExpiry: o.AllowExpiry}
	result, err := r.run(ctx, &adminwire.RestoreBegin{Source: o.Topics[0], Settings: o.Settings})
	if err = errors.Join(from.finish(err), cl.Close()); err != nil {
		return nil, err
	}
	result.Notes = append(result.Notes, from.notes...)
	return &RestoredTopic{result, from.point}, nil
}

// topicRestore is the client's side of one restore.
type topicRestore struct {
	env  Env
	cl   rpc.Asker
	name string
	from io.Reader
	size int64 // of the backup file; 0 = unknown
	pace *concurrent.Pace

	allowExpiry bool

	id     adminwire.RestoreID
	status adminwire.RestoreStatus // of the last poll
}

// run restores a topic into a running broker: it begins the restore, uploads the backup file, waits until the broker
// has checked it, and commits. Meanwhile it keeps the restore alive, and it cancels the restore if it stops early.
func (r *topicRestore) run(ctx context.Context, m *adminwire.RestoreBegin) (*adminwire.RestoreResult, error) {
	if err := r.cl.Ask(ctx, protocol.OpRestoreBegin, r.name, m, &r.id); err != nil {
		return nil, err
	}
	tell := func(action adminwire.RestoreAction) func(context.Context) {
		return func(ctx context.Context) {
			_ = r.cl.Ask(ctx, protocol.OpRestoreStep, r.name, &adminwire.RestoreStep{Restore: r.id.Restore, Action: action}, nil) // if this fails, the restore expires by itself
		}
	}
	defer keepAlive(ctx, tell(adminwire.RestorePoll), tell(adminwire.RestoreCancel))()
	err := r.upload(ctx)
	if err == nil {
		err = r.await(ctx)
	}
	if err == nil {
		err = checkExpiry(r.status.Result.Expiring, r.allowExpiry)
	}
	if err != nil {
		r.env.Notice("%s was not restored", r.name)
		return nil, err
	}
	if err := r.cl.Ask(ctx, protocol.OpRestoreCommit, r.name, &r.id, nil); err != nil {
		// After anything but a definite refusal, the commit may have taken effect.
		if !errors.Is(err, protocol.Exists) && !errors.Is(err, protocol.BadRequest) && !errors.Is(err, protocol.Quota) {
			r.env.Notice("the restore is complete if millrace topics show %s gives the ID %s; otherwise run it again", r.name, r.status.Result.ID)
		}
		return nil, err
	}
	return r.status.Result, nil
}

// poll asks the broker for the restore's status at the given interval, until ready returns true or the restore has a
// result. If the broker reports that the restore has failed, that failure is the error.
func (r *topicRestore) poll(ctx context.Context, every time.Duration, ready func() bool) error {
	for {
		if err := r.cl.Ask(ctx, protocol.OpRestoreStep, r.name, &adminwire.RestoreStep{Restore: r.id.Restore}, &r.status); err != nil {
			return err
		}
		if e := r.status.Failure; e != nil {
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

// upload sends the backup file in batches of concurrent chunks, and waits between batches until the node's window has
// room. The node stops reading at the backup file's end, so whatever follows may remain unsent.
func (r *topicRestore) upload(ctx context.Context) error {
	p := r.env.Progress("upload", r.size)
	defer p.Finish()
	buf := make([]byte, adminwire.RestoreChunkBytes)
	size := batchSize{1, chunksAtOnce}
	for next, more := uint64(0), true; more && r.status.Result == nil; {
		var batch []*adminwire.RestoreStep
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
			batch = append(batch, &adminwire.RestoreStep{Restore: r.id.Restore, Action: adminwire.RestoreWrite, Chunk: next, Data: string(buf[:n])})
		}
		send := func(m *adminwire.RestoreStep) error { return r.cl.Ask(ctx, protocol.OpRestoreStep, r.name, m, nil) }
		began := time.Now()
		if err := cmp.Or(concurrent.Errors(batch, chunksAtOnce, send)...); err != nil {
			return err
		}
		size.took(len(batch), time.Since(began))
		// Wait until the node's window has room for another full batch.
		if err := r.poll(ctx, windowPoll, func() bool { return next+chunksAtOnce <= r.status.Next+adminwire.RestoreWindow }); err != nil {
			return err
		}
	}
	return nil
}

// await waits until the broker has checked the uploaded topic and has copied it to the nodes of its replicas. The
// progress bar starts once the broker says how much there is to copy, and is left out if there is nothing.
func (r *topicRestore) await(ctx context.Context) error {
	r.env.Notice("checking the logs")
	if err := r.poll(ctx, statusPoll, func() bool { return r.status.ToCopy > 0 }); err != nil || r.status.ToCopy == 0 {
		return err
	}
	p := r.env.Progress("replicate", r.status.ToCopy)
	defer p.Finish()
	var shown int64
	return r.poll(ctx, statusPoll, func() bool {
		p.Add(r.status.Copied - shown)
		shown = r.status.Copied
		return false
	})
}

package integration

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// redrivenCopies is a scene whose ready jobs are redriven copies, with the IDs "0", "1" and so on.
type redrivenCopies struct {
	*trackedJobs
	offsets  []uint64
	readTime atomic.Int64 // the time.Duration of each read of the dead letters
}

func newRedrivenCopies(t *testing.T, jobs int) *redrivenCopies {
	r := &redrivenCopies{}
	delay := func(op vfs.Op) error {
		if op.Kind == vfs.OpRead && strings.Contains(op.Name, "t.dlq") {
			time.Sleep(time.Duration(r.readTime.Load()))
		}
		return nil
	}
	b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = vfs.Fault(o.FS, delay) }})
	r.trackedJobs = newTrackedJobs(t, b.Client(), nil)
	for i := range jobs {
		r.send(client.Message{ID: fmt.Sprint(i)})
		r.offsets = append(r.offsets, uint64(jobs+i))
	}
	r.work(reject)
	r.redrive(client.RedriveOptions{})
	return r
}

// cancelAll cancels the copies in one request, during which each read of their dead letters takes readTime.
func (r *redrivenCopies) cancelAll(readTime time.Duration) error {
	r.readTime.Store(int64(readTime))
	defer r.readTime.Store(0)
	return raw.Of(r.c).Ask(r.Context(), protocol.OpMessageCancel, "t",
		&jobwire.Selection{Name: "q", Offsets: r.offsets}, nil)
}

func TestSlowDeadLettersDoNotPreventACancellation(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		r := newRedrivenCopies(t, 100) // reading all their letters would outlast the request
		require.NoError(t, r.cancelAll(time.Second))
		last, err := r.q.Status(t.Context(), client.JobAt(0, r.offsets[99]))
		require.NoError(t, err)
		require.Equal(t, protocol.StateCancelled, last.State)
	})
}

func TestRetryOfAnInterruptedCancellationMarksTheIDsOfAllCopies(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		r := newRedrivenCopies(t, 10)
		require.Error(t, r.cancelAll(11*time.Second), "a request may wait for 10 s")
		testenv.Sleep(time.Minute)
		require.NoError(t, r.cancelAll(0))
		repeat, err := r.p.Send(t.Context(), client.Message{Topic: "t", ID: "9"})
		require.True(t, testenv.RefusedAsCancelled(t, repeat, err))
	})
}

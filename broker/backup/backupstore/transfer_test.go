package backupstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/concurrent"
)

// remote is a Store whose uploads and downloads first call before, which can delay them or fail.
type remote struct {
	Store
	before func(ctx context.Context, bytes int) error

	mu                     sync.Mutex
	requests, active, peak int
}

func (r *remote) request(ctx context.Context, bytes int) error {
	r.mu.Lock()
	r.requests++
	r.active++
	r.peak = max(r.peak, r.active)
	r.mu.Unlock()
	defer func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.active--
	}()
	return r.before(ctx, bytes)
}

func (r *remote) Create(ctx context.Context, name string, data []byte) error {
	if err := r.request(ctx, len(data)); err != nil {
		return err
	}
	return r.Store.Create(ctx, name, data)
}

func (r *remote) Read(ctx context.Context, name string, pos int64, p []byte) error {
	if err := r.request(ctx, len(p)); err != nil {
		return err
	}
	return r.Store.Read(ctx, name, pos, p)
}

var errBusy = errors.New("busy")

// transferTest is the transfer layer over a remote store with one object, in virtual time.
type transferTest struct {
	*testing.T
	remote   *remote
	store    Store
	warnings atomic.Int64
}

func runTransfer(t *testing.T, test func(*transferTest)) {
	synctest.Test(t, func(t *testing.T) {
		x := &transferTest{T: t, remote: &remote{Store: &memory{objects: map[string][]byte{"a": {1}}}}}
		var err error
		ctx := WithS3(t.Context(), func(context.Context, string) (Store, error) { return x.remote, nil })
		x.store, err = Open(ctx, "s3://bucket", func(error) { x.warnings.Add(1) })
		require.NoError(t, err)
		test(x)
	})
}

// read makes n requests at once, and returns the first error and the number of attempts.
func (x *transferTest) read(n int, before func(context.Context) error) (attempts int, err error) {
	x.remote.requests, x.remote.peak = 0, 0
	x.remote.before = func(ctx context.Context, _ int) error { return before(ctx) }
	errs := concurrent.Errors(make([]int, n), n, func(int) error { return x.store.Read(x.Context(), "a", 0, make([]byte, 1)) })
	return x.remote.requests, cmp.Or(errs...)
}

// failFor fails the requests of the next d.
func failFor(d time.Duration, err error) func(context.Context) error {
	end := time.Now().Add(d)
	return func(context.Context) error {
		if time.Now().Before(end) {
			return err
		}
		return nil
	}
}

func TestRequestsAreRepeatedForMinutesOnceTheStoreHasAnswered(t *testing.T) {
	runTransfer(t, func(x *transferTest) {
		attempts, err := x.read(1, failFor(time.Hour, Temporary(errBusy)))
		require.ErrorIs(x, err, errBusy)
		require.Equal(x, briefAttempts, attempts, "the address may be wrong")

		attempts, err = x.read(1, failFor(time.Hour, fs.ErrPermission))
		require.ErrorIs(x, err, fs.ErrPermission)
		require.Equal(x, 1, attempts)
		require.Zero(x, x.warnings.Load())

		_, err = x.read(200, failFor(4*time.Minute, Temporary(errBusy)))
		require.NoError(x, err)
		require.EqualValues(x, 1, x.warnings.Load())

		_, err = x.read(1, failFor(6*time.Minute, Temporary(errBusy)))
		require.ErrorIs(x, err, errBusy)
		attempts, _ = x.read(1, failFor(time.Hour, Temporary(errBusy)))
		require.Equal(x, briefAttempts, attempts, "each round reports an outage")

		_, err = x.read(1, failFor(4*time.Minute, Throttled(errBusy)))
		require.NoError(x, err, "a store that throttles exists")
	})
}

func TestOutageAlsoFailsTheRequestsThatWait(t *testing.T) {
	runTransfer(t, func(x *transferTest) {
		attempts, err := x.read(1000, failFor(time.Hour, Throttled(errBusy)))
		require.ErrorIs(x, err, errBusy)
		require.Less(x, attempts, mostRequests*100)
	})
}

func TestConcurrencyBacksOffAndRecovers(t *testing.T) {
	runTransfer(t, func(x *transferTest) {
		var active atomic.Int64
		admit := func(most int64) func(context.Context) error {
			return func(ctx context.Context) error {
				defer active.Add(-1)
				if active.Add(1) > most {
					return Throttled(errBusy)
				}
				return concurrent.Sleep(ctx, time.Second)
			}
		}
		attempts, err := x.read(1000, admit(8))
		require.NoError(x, err)
		require.Less(x, attempts, 1800)
		_, err = x.read(2500, admit(1000))
		require.NoError(x, err)
		require.Equal(x, mostRequests, x.remote.peak)
	})
}

func TestOnlyARequestWithoutProgressIsRepeated(t *testing.T) {
	runTransfer(t, func(x *transferTest) {
		attempts, err := x.read(1, func(ctx context.Context) error {
			for range 100 {
				if err := concurrent.Sleep(ctx, 20*time.Second); err != nil {
					return err
				}
				Progress(ctx)
			}
			return nil
		})
		require.NoError(x, err)
		require.Equal(x, 1, attempts)

		attempts, err = x.read(1, func(ctx context.Context) error { return concurrent.Sleep(ctx, 100*time.Second) })
		require.NoError(x, err)
		require.Equal(x, 3, attempts, "with 30, 60 and 120 seconds")

		_, err = x.read(1, func(ctx context.Context) error { return concurrent.Sleep(ctx, 24*time.Hour) })
		require.ErrorIs(x, err, errStalled)
	})
}

func TestCanceledRequestsFreeTheirTurns(t *testing.T) {
	runTransfer(t, func(x *transferTest) {
		x.remote.before = func(context.Context, int) error { return Throttled(errBusy) }
		ctx, cancel := context.WithTimeout(x.Context(), time.Minute)
		defer cancel()
		for _, err := range concurrent.Errors(make([]int, 200), 200, func(int) error { return x.store.Create(ctx, "b", nil) }) {
			require.ErrorIs(x, err, context.DeadlineExceeded)
		}
		_, err := x.read(1, failFor(0, nil))
		require.NoError(x, err)
	})
}

// flakyPages has ten pages of one name. Every second request fails after it has reported the name.
type flakyPages struct {
	Store
	requests int
}

func (f *flakyPages) ListPage(_ context.Context, _, token string, each func(string, int64)) (string, error) {
	page, _ := strconv.Atoi(token) // the first is empty
	each(fmt.Sprint(page), 0)
	if f.requests++; f.requests%2 == 0 {
		return "", Temporary(errBusy)
	}
	if page == 9 {
		return "", nil
	}
	return fmt.Sprint(page + 1), nil
}

func TestListRepeatsOnlyThePageThatFailed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		names := ""
		require.NoError(t, newTransfer(&flakyPages{}, nil).List(t.Context(), "", func(name string, _ int64) { names += name }))
		require.Equal(t, "0123456789", names)
	})
}

func TestOnlyNetworkErrorsOfADirectoryAreTemporary(t *testing.T) {
	for errno, want := range map[syscall.Errno]bool{syscall.ESTALE: true, syscall.EIO: true, syscall.ENOSPC: false, syscall.EEXIST: false} {
		_, temporary := errors.AsType[*temporaryError](classify(errors.Join(&fs.PathError{Err: errno})))
		require.Equal(t, want, temporary, errno)
	}
}

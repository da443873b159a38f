package leadercall_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
)

func refusal(c protocol.Code) error { return fmt.Errorf("node 2: %w", &protocol.Error{Code: c}) }

// failing returns an attempt that fails with errs in turn, and then with the last of them. It counts its calls.
func failing(calls *int, errs ...error) func() error {
	return func() error {
		*calls++
		return errs[min(*calls, len(errs))-1]
	}
}

func TestRetryRepeatsOnlyWhatIsSafe(t *testing.T) {
	for _, c := range []struct {
		first            error
		once, repeatable bool // whether it is retried
	}{
		{nil, false, false},
		{refusal(protocol.NotLeader), true, true},
		{refusal(protocol.NoQuorum), true, true},
		{refusal(protocol.UnknownOutcome), false, true},
		{leadercall.Interrupted("node 2", context.DeadlineExceeded), false, true},
		{leadercall.Interrupted("node 2", refusal(protocol.NoQuorum)), true, true},
		{leadercall.Interrupted("node 2", nil), false, false},
		{context.DeadlineExceeded, false, false},
		{refusal(protocol.Timeout), false, false},
		{refusal(protocol.Throttled), false, false},
		{refusal(protocol.Fenced), false, false},
	} {
		for repeat, retried := range map[leadercall.Repeat]bool{leadercall.Once: c.once, leadercall.Repeatable: c.repeatable, leadercall.ReadOnly: c.repeatable} {
			synctest.Test(t, func(t *testing.T) {
				var calls int
				err := leadercall.Policy{}.Retry(t.Context(), repeat, failing(&calls, c.first, nil))
				if retried {
					require.Equal(t, []any{2, nil}, []any{calls, err}, "%v, repeat: %v", c.first, repeat)
				} else {
					require.Equal(t, []any{1, c.first}, []any{calls, err}, "%v, repeat: %v", c.first, repeat)
				}
			})
		}
	}
}

func TestRetryEndsWithItsPolicyOrContext(t *testing.T) {
	for name, c := range map[string]struct {
		policy leadercall.Policy
		want   time.Duration
	}{
		"context":  {leadercall.Policy{}, 3 * time.Second},
		"patience": {leadercall.Policy{Patience: time.Second}, time.Second},
		"futile":   {leadercall.Policy{Patience: time.Second, Futile: func() bool { return true }}, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			defer cancel()
			began := time.Now()
			require.ErrorIs(t, c.policy.Retry(ctx, leadercall.Once, failing(new(int), refusal(protocol.NotLeader))), protocol.NotLeader, name)
			require.Equal(t, c.want, time.Since(began), name)
		})
	}
}

func TestAWriteThatRunsOutOfTimeReportsAnEarlierUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lost, unsent := refusal(protocol.UnknownOutcome), refusal(protocol.NoQuorum)
		gaveUp := errors.New("gave up")
		p := leadercall.Policy{Patience: time.Second, GiveUp: func(error) error { return gaveUp }}
		require.Same(t, lost, p.Retry(t.Context(), leadercall.Repeatable, failing(new(int), lost, unsent)))
		require.Same(t, gaveUp, p.Retry(t.Context(), leadercall.Repeatable, failing(new(int), unsent)))
		require.Same(t, gaveUp, p.Retry(t.Context(), leadercall.ReadOnly, failing(new(int), lost, unsent)))
		require.Same(t, lost, p.Retry(t.Context(), leadercall.Once, failing(new(int), unsent, lost)), "an unknown outcome is not rewritten")
	})
}

func TestPolicyReplacesNotSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls int
		p := leadercall.Policy{NotSent: func(err error) bool { return errors.Is(err, protocol.Throttled) }}
		require.ErrorIs(t, p.Retry(t.Context(), leadercall.Once, failing(&calls, refusal(protocol.Throttled), refusal(protocol.NotLeader), nil)), protocol.NotLeader)
		require.Equal(t, 2, calls)
	})
}

func TestChangeDuringAnAttemptEndsThePause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		changed, began := make(chan struct{}), time.Now()
		attempt := failing(new(int), refusal(protocol.NotLeader), nil)
		require.NoError(t, leadercall.Policy{Changed: func() <-chan struct{} { return changed }}.Retry(t.Context(), leadercall.Once, func() error {
			close(changed)
			changed = make(chan struct{})
			return attempt()
		}))
		require.Zero(t, time.Since(began))
	})
}

func TestSendKeepsTheEncodingOfRelease020(t *testing.T) {
	type request struct {
		Op string `json:"op"`
	}
	handle := leadercall.Handler(func(_ context.Context, r *request, frames []byte) (string, error) { return r.Op + string(frames), nil })
	for wire, frames := range map[string][][]byte{`{"op":"x"}`: nil, "{\"op\":\"x\"}\n": {nil}, "{\"op\":\"x\"}\na\nb": {[]byte("a\nb")}} {
		via := func(ctx context.Context, _ int, _ protocol.Opcode, b []byte) ([]byte, error) {
			require.Equal(t, wire, string(b))
			return handle(ctx, b)
		}
		reply, err := leadercall.Send[string](t.Context(), via, 1, 0, request{"x"}, frames...)
		require.NoError(t, err)
		require.Equal(t, "x"+wire[min(len(wire), len("{\"op\":\"x\"}\n")):], reply)
	}
	_, err := handle(t.Context(), []byte("{"))
	require.ErrorIs(t, err, protocol.BadRequest)
}

func TestARefusalDoesNotHideAnEarlierUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lost, unsent, fenced := refusal(protocol.UnknownOutcome), refusal(protocol.NoQuorum), refusal(protocol.Fenced)
		err := leadercall.Policy{}.Retry(t.Context(), leadercall.Repeatable, failing(new(int), lost, unsent, fenced))
		sent := code.Of(err)
		require.Equal(t, protocol.UnknownOutcome, sent.Code)
		require.Contains(t, sent.Detail, fenced.Error())
		require.EqualError(t, err, sent.Error())
		require.ErrorIs(t, err, protocol.Fenced)
		require.Same(t, fenced, leadercall.Policy{}.Retry(t.Context(), leadercall.Repeatable, failing(new(int), unsent, fenced)))
		require.Same(t, fenced, leadercall.Policy{}.Retry(t.Context(), leadercall.ReadOnly, failing(new(int), lost, fenced)))
	})
}

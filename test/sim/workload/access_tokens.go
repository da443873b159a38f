package workload

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// guest is a user that is deleted and created again.
const guest = "guest"

// guestToken is a token of the guest.
type guestToken struct {
	model.Token
	secret string
}

func (w *accessControl) addGuest(ctx context.Context, rng *rand.Rand) {
	_, _ = w.operators.Try(ctx, rng, "add the guest", func(ctx context.Context, p *Process) (string, error) {
		_, err := p.PutUser(ctx, guest, access.UserChange{New: true})
		return "done", err
	}) // its tokens show whether it exists
}

func (w *accessControl) deleteGuest(ctx context.Context, rng *rand.Rand) {
	call, _ := w.operators.Try(ctx, rng, "delete the guest", func(ctx context.Context, p *Process) (string, error) {
		return "done", p.DeleteUser(ctx, guest)
	}) // the call has the outcome
	w.mu.Lock()
	defer w.mu.Unlock()
	w.guestDeletions = append(w.guestDeletions, call)
}

func (w *accessControl) addToken(ctx context.Context, rng *rand.Rand) {
	t := &guestToken{Token: model.Token{Expires: model.Never}}
	var expires time.Time
	if rng.IntN(4) == 0 {
		t.Expires = w.Now() + Between(rng, time.Second, 5*time.Second)
		expires = w.Time(t.Expires)
	}
	t.Created, _ = w.operators.Try(ctx, rng, "add a token", func(ctx context.Context, p *Process) (_ string, err error) {
		t.secret, t.ID, err = p.NewToken(ctx, guest, expires)
		return t.ID, err
	}) // the call has the outcome
	w.mu.Lock()
	defer w.mu.Unlock()
	w.tokens = append(w.tokens, t)
}

// recentToken returns one of the newest tokens, or nil.
func (w *accessControl) recentToken(rng *rand.Rand) *guestToken {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.tokens) == 0 {
		return nil
	}
	return OneOf(rng, w.tokens[max(0, len(w.tokens)-3):]...)
}

func (w *accessControl) revokeToken(ctx context.Context, rng *rand.Rand) {
	t := w.recentToken(rng)
	if t == nil {
		return
	}
	call, _ := w.operators.Try(ctx, rng, "revoke token "+t.ID, func(ctx context.Context, p *Process) (string, error) {
		return "done", p.DeleteToken(ctx, guest, t.ID)
	}) // the call has the outcome
	w.mu.Lock()
	defer w.mu.Unlock()
	t.Ends = append(t.Ends, call)
}

func (w *accessControl) tryToken(ctx context.Context, rng *rand.Rand) {
	if t := w.recentToken(rng); t != nil {
		_ = w.logIn(ctx, OneOf(rng, w.Addrs...), t) // a failure decides nothing
	}
}

// logIn records whether a node accepts a token.
func (w *accessControl) logIn(ctx context.Context, addr string, t *guestToken) error {
	options := slices.Concat(w.Options, []client.Option{client.Dialer(w.Dial), client.Token(t.secret)})
	var accepted bool
	call, err := w.operators.Do(ctx, w.operators.Admin, patientTimeout, "log in with token "+t.ID, func(ctx context.Context, _ *Process) (string, error) {
		c, err := client.Open(ctx, addr, options...)
		if err != nil {
			return "refused", unless(err, protocol.Unauthenticated)
		}
		accepted = true
		return "accepted", c.Close()
	})
	if err != nil {
		return err
	}
	look := w.operators.Look(call)
	w.mu.Lock()
	defer w.mu.Unlock()
	t.Logins = append(t.Logins, model.View[bool]{Look: look, Value: accepted})
	return nil
}

// lookAtTokens tries each token at one of the nodes, and requires that those that work are listed.
func (w *accessControl) lookAtTokens(ctx context.Context) error {
	addrs, err := w.operators.Members(ctx)
	if err != nil {
		return err
	}
	var listed []access.TokenInfo
	for user, err := range w.operators.Admin.Users(ctx) {
		if err != nil {
			return err
		}
		listed = append(listed, user.Tokens...)
	}
	for i, t := range w.tokens {
		if err := w.logIn(ctx, addrs[i%len(addrs)], t); err != nil {
			return err
		}
		works := t.Logins[len(t.Logins)-1].Value
		isListed := slices.ContainsFunc(listed, func(info access.TokenInfo) bool { return info.ID == t.ID })
		w.Require(!works || isListed, "access/list", "token %s works, but is not listed", t.ID)
	}
	return nil
}

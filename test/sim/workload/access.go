package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// accessControl changes the roles and rules of users while they make requests. It does nothing without authentication.
type accessControl struct {
	*Env
	operators *Operators
	users     []*accessUser

	mu             sync.Mutex // guards what follows
	history        model.Access
	tokens         []*guestToken
	guestDeletions []model.Call
}

// accessUser is a user that is never deleted, with a connection that outlasts the changes of its rights.
type accessUser struct {
	*Process
	name     string
	producer *client.Producer
}

// readFirst reads a message of a topic, if it has one.
func (u *accessUser) readFirst(ctx context.Context, topic string) error {
	for _, err := range u.Read(ctx, topic, client.OfPartition(0), client.From(protocol.Start), client.Until(protocol.End)) {
		return err
	}
	return nil
}

func accessTopics() []string { return []string{"access.a", "access.b"} }

// accessRights returns the rights in the order of the model's bits.
func accessRights() []protocol.Right {
	return []protocol.Right{protocol.RightRead, protocol.RightWrite, protocol.RightDescribe}
}

func newAccess(e *Env) Workload { return &accessControl{Env: e} }

// Start implements Workload.
func (w *accessControl) Start(ctx context.Context) (err error) {
	if !w.Auth {
		return nil
	}
	w.operators, err = w.StartOperators(ctx, "access", protocol.Exists, protocol.UnknownUser, protocol.Quota)
	if err != nil {
		return err
	}
	for _, topic := range accessTopics() {
		if err := w.TopicSettings(topic).CreateTopic(ctx, w.operators.Admin); err != nil {
			return err
		}
	}
	w.history.Roles = map[string]*model.Register[string]{}
	for _, name := range []string{"alice", "bob"} {
		if err := w.addUser(ctx, name); err != nil {
			return fmt.Errorf("user %s: %w", name, err)
		}
	}
	w.chooseRules()
	w.Repeat("access rules", 300*time.Millisecond, w.changeRule)
	w.Repeat("access roles", time.Second, w.changeRole)
	w.Repeat("access requests", 200*time.Millisecond, w.useRight)
	w.Repeat("access tokens", 400*time.Millisecond, func(ctx context.Context, rng *rand.Rand) {
		OneOf(rng, w.addGuest, w.addGuest, w.addToken, w.addToken, w.addToken, w.revokeToken, w.deleteGuest)(ctx, rng)
	})
	w.Repeat("access logins", time.Second, w.tryToken)
	w.operators.Watch(w.lookAtRules)
	return nil
}

func (w *accessControl) addUser(ctx context.Context, name string) error {
	if _, err := w.operators.Admin.PutUser(ctx, name, access.UserChange{New: true}); err != nil {
		return err
	}
	token, _, err := w.operators.Admin.NewToken(ctx, name, time.Time{})
	if err != nil {
		return err
	}
	p, err := w.Connect(ctx, name, client.Token(token))
	if err != nil {
		return err
	}
	producer, err := p.NewProducer()
	w.users = append(w.users, &accessUser{p, name, producer})
	w.history.Roles[name] = new(model.Register[string])
	return err
}

// chooseRules selects the rules that the run sets and deletes.
func (w *accessControl) chooseRules() {
	for _, subject := range []model.AccessRule{{User: "alice"}, {User: "bob"}, {Role: "producer"}, {}} {
		for _, pattern := range append(accessTopics(), "access.") {
			for _, deny := range []bool{false, true} {
				rule := subject
				rule.Deny, rule.Pattern, rule.IsPrefix = deny, pattern, pattern == "access."
				w.history.Rules = append(w.history.Rules, &rule)
			}
		}
	}
	rules := w.history.Rules
	w.Rand("access rule set").Shuffle(len(rules), func(i, j int) { rules[i], rules[j] = rules[j], rules[i] })
	w.history.Rules = rules[:Pick(w.Choices, "access.rules", 70, 3, 6, 12)]
}

// wireRule translates a rule of the model.
func wireRule(r *model.AccessRule, rights model.Right) access.Rule {
	rule := access.Rule{Deny: r.Deny, Subject: access.SubjectEveryone, Name: r.User + r.Role, Pattern: r.Pattern}
	if r.User != "" {
		rule.Subject = access.SubjectUser
	} else if r.Role != "" {
		rule.Subject = access.SubjectRole
	}
	if r.IsPrefix {
		rule.Match = access.MatchPrefix
	}
	for bit, right := range accessRights() {
		if rights&(1<<bit) != 0 {
			rule.Rights |= access.RightsOf(right)
		}
	}
	return rule
}

func (w *accessControl) changeRule(ctx context.Context, rng *rand.Rand) {
	r, rights := OneOf(rng, w.history.Rules...), model.Right(1+rng.IntN(7))
	rule := wireRule(r, rights)
	verb, send := "set ", (*client.Client).PutRule
	if rng.IntN(2) == 0 {
		verb, send, rights = "delete ", (*client.Client).DeleteRule, 0
	}
	call, _ := w.operators.Try(ctx, rng, verb+rule.String(), func(ctx context.Context, p *Process) (string, error) {
		return "done", send(p.Client, ctx, rule)
	}) // the call has the outcome
	w.mu.Lock()
	defer w.mu.Unlock()
	r.Rights.Set(call, rights)
}

func (w *accessControl) changeRole(ctx context.Context, rng *rand.Rand) {
	user, role := OneOf(rng, w.users...), OneOf(rng, 0, access.RoleProducer, access.RoleConsumer, access.RoleReadOnly)
	call, _ := w.operators.Try(ctx, rng, fmt.Sprint("give ", user.name, " the role ", role), func(ctx context.Context, p *Process) (string, error) {
		_, err := p.PutUser(ctx, user.name, access.UserChange{Roles: &role})
		return "done", err
	}) // the call has the outcome
	w.mu.Lock()
	defer w.mu.Unlock()
	w.history.Roles[user.name].Set(call, role.String())
}

// useRight makes a request that needs one right.
func (w *accessControl) useRight(ctx context.Context, rng *rand.Rand) {
	user, topic := OneOf(rng, w.users...), OneOf(rng, accessTopics()...)
	d := model.Decision{User: user.name, Topic: topic, Right: OneOf(rng, model.MayRead, model.MayWrite, model.MayDescribe)}
	what := fmt.Sprint("use right ", d.Right, " on ", topic)
	_ = w.decide(ctx, user.Process, what, d, func(ctx context.Context) (allowed bool, err error) {
		switch d.Right {
		case model.MayRead:
			err = user.readFirst(ctx, topic)
		case model.MayWrite:
			_, err = user.producer.Send(ctx, client.Message{Topic: topic, Value: []byte(user.name)})
		default:
			_, err = user.DescribeTopic(ctx, topic)
		}
		return err == nil, unless(err, protocol.Denied)
	}) // a failure decides nothing
}

// decide records the answer to a question about a right.
func (w *accessControl) decide(ctx context.Context, p *Process, what string, d model.Decision, ask func(context.Context) (bool, error)) error {
	call, err := w.operators.Do(ctx, p, patientTimeout, what, func(ctx context.Context, _ *Process) (_ string, err error) {
		d.Allowed, err = ask(ctx)
		return fmt.Sprint(d.Allowed), err
	})
	if err != nil {
		return err
	}
	w.Reach(fmt.Sprint("access allowed: ", d.Allowed))
	d.Look = w.operators.Look(call)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.history.Decisions = append(w.history.Decisions, d)
	return nil
}

// Drain implements Workload.
func (w *accessControl) Drain(ctx context.Context) error {
	if w.Auth {
		w.operators.Settle(ctx)
	}
	return nil
}

// Check implements Workload.
func (w *accessControl) Check(ctx context.Context) error {
	if !w.Auth {
		return nil
	}
	err := w.operators.AtEachNode(ctx, w.lookAtRules, w.lookAtRights)
	if err != nil {
		return err
	}
	rng := w.Rand("access at the end")
	for range 10 {
		w.useRight(ctx, rng)
	}
	if err := Eventually(ctx, func() error { return w.lookAtTokens(ctx) }); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, t := range w.tokens {
		t.Ends = append(t.Ends, w.guestDeletions...)
		w.history.Tokens = append(w.history.Tokens, &t.Token)
	}
	w.history.Slack = w.Conditions().Slack
	w.Report(w.history.Check())
	return nil
}

func (w *accessControl) lookAtRules(ctx context.Context, p *Process, current currency) error {
	var listed []access.Rule
	call, err := w.operators.Do(ctx, p, patientTimeout, "list the rules", func(ctx context.Context, p *Process) (string, error) {
		for rule, err := range p.Rules(ctx) {
			if err != nil {
				return "", err
			}
			listed = append(listed, rule)
		}
		return fmt.Sprint(listed), nil
	})
	if err != nil {
		return err
	}
	look := current(call)
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, r := range w.history.Rules {
		rights := model.MayRead | model.MayWrite | model.MayDescribe
		for rights > 0 && !slices.Contains(listed, wireRule(r, rights)) {
			rights--
		}
		r.Rights.Saw(look, rights)
	}
	return nil
}

// lookAtRights asks a node about every right of every user.
func (w *accessControl) lookAtRights(ctx context.Context, p *Process, _ currency) error {
	for _, user := range w.users {
		for _, topic := range append(accessTopics(), "_access") {
			for bit, right := range accessRights() {
				d := model.Decision{User: user.name, Topic: topic, Right: 1 << bit}
				err := w.decide(ctx, p, fmt.Sprint("may ", user.name, " ", right, " ", topic), d, func(ctx context.Context) (bool, error) {
					answer, err := p.CheckAccess(ctx, user.name, access.RuleCheck{Right: right, Name: topic})
					return answer.Allowed, err
				})
				if err != nil {
					return err
				}
			}
		}
	}
	return nil
}

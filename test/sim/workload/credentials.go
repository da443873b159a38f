package workload

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// Secret is what a client logs in with: a password, a token or a certificate.
type Secret struct {
	User        string
	Password    string
	Mechanisms  []string // of SCRAM, for which the password was set
	Token       string
	Certificate *tls.Certificate
}

// LoginProtocol is how the clients of the credentials workload reach the brokers. Its errors wrap
// protocol.Unauthenticated or protocol.Denied if clients take them as final.
type LoginProtocol interface {
	// Start returns the addresses to log in at, and whether they accept certificates.
	Start(ctx context.Context, admin *Process) (addrs []string, certificates bool, err error)
	// LogIn returns errors.ErrUnsupported for a secret that the protocol cannot use.
	LogIn(ctx context.Context, addr string, s Secret) (Session, error)
}

// Session is a client that has logged in.
type Session interface {
	Publish(ctx context.Context, topic string, value []byte) error
	// Follow passes on the topic's new messages until ctx ends or it fails for good.
	Follow(ctx context.Context, topic string, receive func(value []byte))
	Close()
}

// credentials creates users, and revokes their credentials while clients use them at every address.
type credentials struct {
	*Env
	name      string // of the workload and its topic
	protocol  LoginProtocol
	addrs     []string
	issuers   []issuer
	operators *Operators
	users     atomic.Int64

	mu  sync.Mutex // guards all, and the history of each
	all []*credential
}

// credential is a secret with its history.
type credential struct {
	Secret
	history     model.Credential
	revocations []revocation // the ways to end it
}

// NewCredentials returns the workload for a protocol. It does nothing without authentication.
func NewCredentials(e *Env, name string, p LoginProtocol) Workload {
	return &credentials{Env: e, name: name, protocol: p}
}

// Start implements Workload.
func (w *credentials) Start(ctx context.Context) (err error) {
	if !w.Auth {
		return nil
	}
	w.operators, err = w.StartOperators(ctx, w.name)
	if err != nil {
		return err
	}
	if _, err := w.operators.Admin.CreateTopic(ctx, w.name, protocol.TopicSettings{}, false); err != nil {
		return err
	}
	var certificates bool
	if w.addrs, certificates, err = w.protocol.Start(ctx, w.operators.Admin); err != nil {
		return err
	}
	w.issuers = []issuer{w.issuePassword, w.issuePassword, w.issueToken}
	if certificates {
		w.issuers = append(w.issuers, w.issueCertificate, w.issueCertificate, w.issueCertificate)
	}
	for i := range 3 {
		w.Repeat(fmt.Sprint(w.name, " users ", i), time.Second, w.runUser)
	}
	return w.feedReaders()
}

// feedReaders gives running connections something to receive.
func (w *credentials) feedReaders() error {
	feeder, err := newNativeSession(w.operators.Admin.Client)
	if err != nil {
		return err
	}
	w.Repeat(w.name+" feed", 700*time.Millisecond, func(ctx context.Context, _ *rand.Rand) {
		_ = feeder.Publish(ctx, w.name, w.timestamp()) // the next one follows
	})
	return nil
}

// timestamp is the value of every message.
func (w *credentials) timestamp() []byte { return []byte(w.Now().String()) }

// runUser takes a new user through an unrelated change and a revocation.
func (w *credentials) runUser(ctx context.Context, rng *rand.Rand) {
	c := OneOf(rng, w.issuers...)(ctx, rng, fmt.Sprint(w.name, "-", w.users.Add(1)))
	if c == nil {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	var clients sync.WaitGroup
	defer clients.Wait()
	defer cancel()
	w.startClients(ctx, &clients, c)
	Sleep(ctx, Between(rng, 0, OneOf(rng, time.Millisecond, time.Second)))
	w.changeUnrelated(ctx, rng, c)
	Sleep(ctx, Between(rng, 0, 2*time.Second))

	if successor := w.revoke(ctx, rng, c); successor != nil {
		if w.On(w.name+".stale_clients", 50) {
			w.Reach("stale clients")
			addr := OneOf(rng, w.addrs...)
			for range 16 {
				clients.Go(func() { w.tryLogin(ctx, c, addr) })
			}
			Sleep(ctx, 200*time.Millisecond)
		}
		w.startClients(ctx, &clients, successor)
	}
	Sleep(ctx, model.RevocationBound+500*time.Millisecond)
	clients.Go(func() { w.tryLogin(ctx, c, OneOf(rng, w.addrs...)) })
	Sleep(ctx, 2500*time.Millisecond)
}

// startClients uses a credential at every address until ctx ends.
func (w *credentials) startClients(ctx context.Context, clients *sync.WaitGroup, c *credential) {
	w.mu.Lock()
	w.all = append(w.all, c)
	w.mu.Unlock()
	for _, addr := range w.addrs {
		clients.Go(func() { w.runClient(ctx, c, addr) })
	}
}

func (w *credentials) runClient(ctx context.Context, c *credential, addr string) {
	session, outcome := w.logIn(ctx, c, addr)
	if outcome != model.Done {
		return
	}
	defer session.Close()
	var reader sync.WaitGroup
	defer reader.Wait()
	reader.Go(func() {
		session.Follow(ctx, w.name, func(value []byte) {
			published, err := time.ParseDuration(string(value))
			w.Require(err == nil, "simulation", "a message of %s: %v", w.name, err)
			w.record(c, model.Use{Kind: model.UseReceive, Addr: addr, Call: model.Call{Start: published, End: w.Now(), Outcome: model.Done}})
		})
	})
	for outcome != model.Refused && Sleep(ctx, 900*time.Millisecond) {
		outcome = w.use(ctx, c, model.UsePublish, addr, func(ctx context.Context) error {
			return session.Publish(ctx, w.name, w.timestamp())
		})
	}
}

func (w *credentials) logIn(ctx context.Context, c *credential, addr string) (session Session, outcome model.Outcome) {
	outcome = w.use(ctx, c, model.UseLogin, addr, func(ctx context.Context) (err error) {
		session, err = w.protocol.LogIn(ctx, addr, c.Secret)
		return err
	})
	return session, outcome
}

func (w *credentials) tryLogin(ctx context.Context, c *credential, addr string) {
	if session, outcome := w.logIn(ctx, c, addr); outcome == model.Done {
		session.Close()
	}
}

// use records the outcome of a request, unless its client is stopped meanwhile.
func (w *credentials) use(ctx context.Context, c *credential, kind model.UseKind, addr string, request func(context.Context) error) model.Outcome {
	limited, cancel := context.WithTimeout(ctx, patientTimeout)
	defer cancel()
	call, err := w.Call(func() error { return request(limited) })
	switch {
	case err == nil:
	case ctx.Err() != nil, errors.Is(err, errors.ErrUnsupported):
		return model.Unknown
	case errors.Is(err, protocol.Unauthenticated), errors.Is(err, protocol.Denied), isCertificateAlert(err):
		call.Outcome = model.Refused
	default:
		call.Outcome = model.Unknown
	}
	w.Note(c.User, "%s with %s at %s since %.4f: %v, error %v", kind, c.history.Name, addr, call.Start.Seconds(), call.Outcome, err)
	w.record(c, model.Use{Call: call, Kind: kind, Addr: addr})
	return call.Outcome
}

func (w *credentials) record(c *credential, use model.Use) {
	w.Reach(fmt.Sprint("credential ", use.Kind, " ", use.Outcome))
	w.mu.Lock()
	defer w.mu.Unlock()
	c.history.Uses = append(c.history.Uses, use)
}

// Drain implements Workload.
func (w *credentials) Drain(ctx context.Context) error {
	if w.Auth {
		w.operators.Settle(ctx)
	}
	return nil
}

// Check implements Workload. It first tries each credential again, which shows whether a restart has undone a change.
func (w *credentials) Check(ctx context.Context) error {
	if !w.Auth {
		return nil
	}
	for !w.Conditions().Healthy(w.Now()) && Sleep(ctx, time.Second) {
	}
	var logins sync.WaitGroup
	for i, c := range w.all {
		logins.Go(func() { w.tryLogin(ctx, c, w.addrs[i%len(w.addrs)]) })
	}
	logins.Wait()

	const defaultReplicas = 3
	history := model.Credentials{Conditions: w.Conditions()}
	history.SharedMajority = len(w.Addrs) <= defaultReplicas && !history.Had("add_node")
	for _, c := range w.all {
		history.All = append(history.All, &c.history)
	}
	w.Report(history.Check())
	return ctx.Err()
}

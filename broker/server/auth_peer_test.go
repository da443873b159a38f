package server_test

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// secured is a broker that asks its clients who they are.
type secured struct {
	*brokertest.Broker
	t     *testing.T
	guard *guard.Guard
	log   *logLines
}

// logLines is a log that a test reads.
type logLines struct{ system.Output }

// about returns the audit lines of a kind.
func (l *logLines) about(kind string) (list []string) {
	for line := range strings.SplitSeq(l.String(), "\n") {
		if strings.Contains(line, "audit="+kind+" ") || strings.HasSuffix(line, "audit="+kind) {
			list = append(list, line)
		}
	}
	return list
}

// startSecured runs a broker with the admin root, whose password is "root's".
func startSecured(t *testing.T, change ...func(*server.Options)) *secured {
	t.Helper()
	s := &secured{t: t, log: &logLines{}}
	var err error
	s.guard, err = guard.Open(vfs.NewMem(), func() int64 { return time.Now().UnixNano() }, slog.New(slog.NewTextHandler(s.log, nil)))
	require.NoError(t, err)
	s.user("root", access.RoleAdmin)
	s.Broker = startBroker(t, brokertest.Options{Server: func(o *server.Options) {
		o.Auth, o.Guard = true, s.guard
		for _, f := range change {
			f(o)
		}
	}})
	return s
}

// user makes a user, whose password is his name with 's.
func (s *secured) user(name string, roles access.Roles, rules ...access.Rule) {
	s.t.Helper()
	v, err := scram.Derive(name+"'s", []byte("0123456789abcdef"), scram.MinIterations)
	require.NoError(s.t, err)
	put := access.UserPut{What: access.UserNew | access.UserRoles | access.UserPassword, Roles: roles, Iterations: v.Iterations, Salt: string(v.Salt), StoredKey: string(v.StoredKey[:]), ServerKey: string(v.ServerKey[:])}
	require.NoError(s.t, s.guard.Change(func(t *auth.Table) (*auth.Table, error) {
		next, _, err := t.PutUser(name, &put, 1)
		return next, err
	}))
	for _, r := range rules {
		r.Name = name
		require.NoError(s.t, s.guard.Change(func(t *auth.Table) (*auth.Table, error) { return t.PutRule(r) }))
	}
}

// on is a rule that allows rights on one name, or on all where it is *.
func on(resource access.Resource, name string, rights ...protocol.Right) access.Rule {
	r := access.Rule{Resource: resource, Pattern: name, Rights: access.RightsOf(rights...)}
	if name == "*" {
		r.Match = access.MatchGlob
	}
	return r
}

// hello dials and says HELLO; the broker asks for AUTH.
func (s *secured) hello() *peer {
	s.t.Helper()
	p := dial(s.t, s.Addr())
	var reply protocol.HelloReply
	require.NoError(s.t, reply.Decode(p.must(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}))))
	require.NotZero(s.t, reply.Features&protocol.FeatureAuth)
	return p
}

// auth sends one step.
func (p *peer) auth(mechanism, data string) (*protocol.Header, []byte) {
	p.t.Helper()
	return p.call(protocol.OpAuth, 0, 0, "", &access.Auth{Mechanism: mechanism, Data: data})
}

var nonces int

// scram authenticates with a password; it returns the refusal, or the reply.
func (p *peer) scram(user, password string) (reply access.AuthReply, refused *protocol.Error) {
	p.t.Helper()
	nonces++
	c, err := scram.NewClient(user, password, fmt.Sprint("nonce", nonces))
	require.NoError(p.t, err)
	h, b := p.auth(scram.Mechanism, c.First())
	if h.Status() != protocol.OK {
		return reply, errorOf(h.Status(), b)
	}
	require.NoError(p.t, reply.Decode(b))
	require.False(p.t, reply.Done)
	final, err := c.Final(reply.Data)
	require.NoError(p.t, err)
	h, b = p.auth(scram.Mechanism, final)
	if h.Status() != protocol.OK {
		return reply, errorOf(h.Status(), b)
	}
	require.NoError(p.t, reply.Decode(b))
	require.True(p.t, reply.Done)
	require.NoError(p.t, c.Verify(reply.Data))
	return reply, nil
}

// as is a connection of a user that user made.
func (s *secured) as(name string) *peer {
	s.t.Helper()
	p := s.hello()
	reply, refused := p.scram(name, name+"'s")
	require.Nil(s.t, refused)
	require.Equal(s.t, name, reply.User)
	return p
}

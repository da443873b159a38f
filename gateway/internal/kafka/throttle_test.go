package kafka

import (
	"encoding/base64"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	franzscram "github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
	"github.com/millrace-mq/millrace/test/testenv"
)

// sasl sends a message of a login. ok is false if it is refused or the connection is closed.
func (s *socket) sasl(message string) (reply string, ok bool) {
	s.send(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte(message)})
	frame := make([]byte, 1024)
	n, err := s.Read(frame)
	if err != nil {
		return "", false
	}
	var r kmsg.SASLAuthenticateResponse
	require.NoError(s.t, r.ReadFrom(frame[8:n]))
	return string(r.SASLAuthBytes), r.ErrorCode == 0
}

func (e *env) logsIn(host int, user, password string) bool {
	s := e.socketFrom(host)
	defer s.Close()
	s.ask(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: plain})
	_, ok := s.sasl("\x00" + user + "\x00" + password)
	return ok
}

func TestClientsThatKeepFailingLockNoOtherOut(t *testing.T) {
	for name, fail := range map[string]func(e *env, round, i int) bool{
		"a removed user on eight hosts":  func(e *env, _, i int) bool { return e.logsIn(i, "gone", "stale") },
		"an old password on eight hosts": func(e *env, _, i int) bool { return e.logsIn(i, "ann", "stale") },
		"one host that tries many users": func(e *env, round, i int) bool { return e.logsIn(1, fmt.Sprint("user", round, "-", i), "guess") },
		"one host that tries many tokens": func(e *env, round, i int) bool {
			_, token := access.NewToken([8 + access.TokenBytes]byte{9, byte(round), byte(i)}, time.Time{})
			return e.logsIn(1, "any", token)
		},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				e := startGuarded(t, false)
				token, _, err := e.native.NewToken(t.Context(), "ann", time.Time{})
				require.NoError(t, err)
				for round := range 3 {
					testenv.Sleep(3 * time.Second)
					for i := range 8 {
						require.False(t, fail(e.env, round, i))
					}
					require.True(t, e.logsIn(1, "any", token), "round %d", round)
					require.True(t, e.logsIn(1, "ann", annsPassword), "round %d", round)
				}
			})
		})
	}
}

func TestGuessesThatBeginTogetherAreThrottled(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		proofs := map[*socket]string{}
		for range 100 {
			s := e.socketFrom(1)
			s.ask(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: scram.Mechanism})
			challenge, ok := s.sasl("n,,n=ann,r=nonce")
			require.True(t, ok)
			nonce, _, _ := strings.Cut(challenge, ",")
			proofs[s] = "c=biws," + nonce + ",p=" + base64.StdEncoding.EncodeToString(make([]byte, 32))
		}
		for s, proof := range proofs {
			s.send(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte(proof)})
		}
		var answered atomic.Int32
		for s := range proofs {
			go func() {
				_, _ = s.Read(make([]byte, 1024)) // a refusal, or the end of the test
				answered.Add(1)
			}()
		}
		testenv.Sleep(time.Second)
		require.True(t, e.logsIn(2, "ann", annsPassword))
		require.EqualValues(t, auth.FailuresAtOnce, answered.Load(), "another host does not wait for all guesses")
		require.True(t, e.logsIn(1, "ann", annsPassword))
		require.Greater(t, answered.Load(), int32(50), "the same host does")
	})
}

func TestEveryWrongTokenIsReportedAsWrong(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		for i := range byte(2 * auth.FailuresAtOnce) {
			_, token := access.NewToken([8 + access.TokenBytes]byte{9, i}, time.Time{})
			require.ErrorContains(t, e.franz(withPlain("any", token)).Ping(t.Context()), "invalid user, password or token")
		}
	})
}

func TestSCRAMAcceptsOnlyTheUserAsAuthorizationID(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		login := franzscram.Auth{Zid: "ann", User: "ann", Pass: annsPassword}
		require.NoError(t, e.franz(kgo.SASL(login.AsSha256Mechanism())).Ping(t.Context()))
		login.Zid = "root"
		require.ErrorContains(t, e.franz(kgo.SASL(login.AsSha256Mechanism())).Ping(t.Context()), "authorization ID")
	})
}

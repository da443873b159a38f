package server_test

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
	"github.com/millrace-mq/millrace/test/testenv"
)

// failAs makes a login fail without the cost of stretching a password, and returns its status.
func (s *secured) failAs(user string) protocol.Code {
	p := s.hello()
	h, _ := p.auth(scram.Mechanism, "n,,n="+user+",r=x")
	if h.Status() == protocol.OK {
		h, _ = p.auth(scram.Mechanism, "no proof")
	}
	return h.Status()
}

func TestAuthFailuresOfOthersAtTheAddressStopNoUser(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		for i := range 2 * auth.FailuresAtOnce {
			require.Equal(t, protocol.BadRequest, s.failAs("root"))
			require.Equal(t, protocol.BadRequest, s.failAs(fmt.Sprint("user", i)))
			h, _ := s.hello().auth(access.MechanismToken, "revoked")
			require.Equal(t, protocol.Unauthenticated, h.Status())
		}
		s.withToken("app", nil)
		s.as("root")
	})
}

// sendGuesses begins exchanges for root, and then sends all their proofs without waiting for the answers.
func (s *secured) sendGuesses(n int) (guessers []*peer) {
	for range n {
		p := s.hello()
		p.must(p.auth(scram.Mechanism, "n,,n=root,r=x"))
		guessers = append(guessers, p)
	}
	for _, p := range guessers {
		_, err := p.nc.Write(request(protocol.OpAuth, 0, 0, 1000, 0, "", &access.Auth{Mechanism: scram.Mechanism, Data: "no proof"}))
		require.NoError(s.t, err)
	}
	synctest.Wait()
	return guessers
}

func TestAuthChecksTheRightPasswordOnlyAfterEarlierGuesses(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		const guesses = 70
		for _, p := range s.sendGuesses(guesses) {
			require.NoError(t, p.nc.Close())
		}
		s.withToken("app", nil)
		require.EqualValues(t, auth.FailuresAtOnce+guard.LoginSlots, stat(s.Broker, "audit_auth_failed"), "a token does not wait")
		s.as("root")
		require.EqualValues(t, guesses, stat(s.Broker, "audit_auth_failed"))
	})
}

func TestAuthWaitingGuessesLeaveRoomForOtherUsers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t, func(o *server.Options) { o.Strangers = 40 })
		s.user("app", 0)
		slow := s.hello()
		for range 100 {
			require.NoError(t, s.sendGuesses(1)[0].nc.Close())
		}
		synctest.Wait()
		require.Less(t, stat(s.Broker, "connections_strangers"), uint64(20))
		_, refused := slow.scram("app", "app's")
		require.Nil(t, refused)
	})
}

func TestAuthChangesOfTheUserDuringALoginDoNotRefuseIt(t *testing.T) {
	for want, change := range map[protocol.Code]access.UserChange{
		protocol.OK:        {Roles: new(access.RoleConsumer), Quotas: &access.Quotas{Connections: 5}},
		protocol.Throttled: {Password: new("app's")}, // the same one, so the client has to try again
	} {
		testenv.Run(t, func(t *testing.T) {
			s := startSecured(t)
			s.user("app", access.RoleProducer)
			p := s.hello()
			login, err := scram.NewClient("app", "app's", "nonce")
			require.NoError(t, err)
			var challenge access.AuthReply
			require.NoError(t, challenge.Decode(p.must(p.auth(scram.Mechanism, login.First()))))
			proof, err := login.Final(challenge.Data)
			require.NoError(t, err)

			_, err = s.Client(client.User("root", "root's")).PutUser(t.Context(), "app", change)
			require.NoError(t, err)
			h, _ := p.auth(scram.Mechanism, proof)
			require.Equal(t, want, h.Status())
			s.as("app")
		})
	}
}

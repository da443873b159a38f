package server_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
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
			require.Equal(t, i >= auth.FailuresAtOnce, s.failAs("removed") == protocol.Throttled)
			h, _ := s.hello().auth(access.MechanismToken, "revoked")
			require.Equal(t, i >= auth.FailuresAtOnce, h.Status() == protocol.Throttled)
		}
		s.withToken("app", nil)
		s.as("root")
	})
}

func TestAuthAddressThatTriesManyNamesKeepsOnlyItsKnownUsers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		s.as("root")
		for i := range 2 * auth.FailuresAtOnce {
			require.Equal(t, i >= auth.FailuresAtOnce, s.failAs(fmt.Sprint("user", i)) == protocol.Throttled)
		}
		s.as("root")
	})
}

func TestAuthThrottlesAnExchangeThatBeganBeforeTheFailures(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		early := s.hello()
		early.must(early.auth(scram.Mechanism, "n,,n=root,r=x"))
		for range auth.FailuresAtOnce {
			s.failAs("root")
		}
		require.Equal(t, protocol.Throttled, early.refused(early.auth(scram.Mechanism, "no proof")).Code)
	})
}

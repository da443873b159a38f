package server

import (
	"crypto/x509"

	"github.com/millrace-mq/millrace/broker/auth/certs"
)

// newExpiryTracker returns the tracker that warns of tokens and certificates that are in use and about to expire.
func (s *Server) newExpiryTracker() *certs.ExpiryTracker {
	if !s.options.Auth { // stored tokens are not used
		return certs.NewExpiryTracker(nil)
	}
	return certs.NewExpiryTracker(s.options.Guard.Table)
}

func (s *Server) credentials() *certs.ExpiryTracker { return s.service.Monitor.Credentials() }

// noteTokens marks the tokens with which the connections have logged in as in use, so that operators are warned before
// those tokens expire.
func (s *Server) noteTokens(list ...*conn) {
	for _, c := range list {
		s.credentials().UseToken(c.gate.Identity().TokenID())
	}
}

// noteChains marks the certificate chains of clients as in use, so that operators are warned before those certificates
// expire.
func (s *Server) noteChains(chains [][]*x509.Certificate) { s.credentials().UseChains(chains) }

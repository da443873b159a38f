package monitor

import (
	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// checkExpiry marks the warnings about certificates among the problems of an overview.
const checkExpiry = "expiry"

// Credentials returns the tracker of this node's certificates and tokens.
func (m *Monitor) Credentials() *certs.ExpiryTracker { return m.options.Credentials }

// expiringCertificates returns the warnings about this node's own certificates. They go into the overview, so that the
// console of one node shows those of all.
func (m *Monitor) expiringCertificates() (list []adminwire.HealthProblem) {
	for _, text := range m.Credentials().Status().OwnNotices() {
		list = append(list, adminwire.HealthProblem{Check: checkExpiry, Text: text})
	}
	return list
}

package access

import (
	"strings"

	"github.com/millrace-mq/millrace/protocol"
)

// IsRevocation reports whether a rule revokes the certificates that it names.
//
// A denial of write that names a certificate exactly revokes it, whatever its subject. A pattern does so only for
// everyone. The pattern * only stops gateways, or no client could connect.
func IsRevocation(r *Rule) bool {
	if r.Resource != ResourceCertificate || !r.Deny || !r.Rights.Has(protocol.RightWrite) {
		return false
	}
	return r.Match == MatchExact || r.Subject == SubjectEveryone && strings.Trim(r.Pattern, "*") != ""
}

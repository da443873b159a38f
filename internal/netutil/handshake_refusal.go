package netutil

import (
	"crypto/tls"
	"errors"
	"net"
)

// alertInternalError is how a server refuses a handshake for which it has no time. TLS has no alert for overload.
const alertInternalError tls.AlertError = 80

// IsHandshakeRefusal reports whether a client's TLS handshake has failed with the alert internal_error, which is how an
// overloaded broker refuses one. The client should then back off instead of trying again at once.
func IsHandshakeRefusal(err error) bool {
	alert, ok := errors.AsType[*net.OpError](err)
	return ok && alert.Op == "remote error" && alert.Err.Error() == alertInternalError.Error()
}

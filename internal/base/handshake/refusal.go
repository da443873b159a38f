package handshake

import (
	"crypto/tls"
	"errors"
	"net"
)

// alertInternalError is how a server refuses a handshake for which it has no time. TLS has no alert for overload.
const alertInternalError tls.AlertError = 80

// IsRefusal reports whether a client's TLS handshake has failed like one that got no turn.
func IsRefusal(err error) bool {
	alert, ok := errors.AsType[*net.OpError](err)
	return ok && alert.Op == "remote error" && alert.Err.Error() == alertInternalError.Error()
}

package clientmem

import (
	"crypto/tls"
	"net"
)

// What an idle client holds, in bytes of heap and stacks. docs/operations/operations.md has their sums for each kind of client.
const (
	// In the broker's server.
	Connection   = 8 << 10
	ForwardLink  = 28 << 10 // to a leader, for one client, with mutual TLS; the leader counts a Connection
	Handle       = 300
	Subscription = 900 // the consumer of a queue also counts as state

	// In the HTTP API and the gateway.
	HTTPConnection   = 24 << 10 // with a receive that waits
	LargeStack       = 10 << 10 // more for any other request that waits
	KafkaConnection  = 24 << 10
	Link             = 12 << 10 // to the broker
	LinkHandle       = 800      // with the position of a Kafka consumer
	LinkSubscription = 600

	// TLS is added for each encrypted connection.
	TLS = 8 << 10
)

// OfTransport returns the extra memory that a connection takes for encryption: the constant TLS if it is encrypted, and
// otherwise 0.
func OfTransport(nc net.Conn) int64 {
	if _, encrypted := nc.(interface{ ConnectionState() tls.ConnectionState }); encrypted {
		return TLS
	}
	return 0
}

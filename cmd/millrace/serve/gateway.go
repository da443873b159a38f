package serve

import (
	"context"
	"log/slog"

	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/broker/node"
)

// Gateway serves the clients of other brokers from the node's process. Its methods are called in this order.
type Gateway interface {
	// Configure checks the gateway's flags against the node's configuration, and reads their files. It opens nothing.
	Configure(*config.Config) error

	// Certificates returns those in use. It is called at any time after Configure.
	Certificates() []certs.ExpirySource

	// CheckFiles returns the certificates that a new process would use, or why it would not start. It changes nothing,
	// and is called at any time after Configure.
	CheckFiles(*config.Config) ([]certs.ExpirySource, error)

	// Start serves clients. failed receives an error if a listener ends, which stops the node.
	Start(n *node.Node, log *slog.Logger) (ports GatewayPorts, failed <-chan error, err error)

	// BeginDrain fails the readiness check. Clients are still served.
	BeginDrain()

	// Shutdown finishes the requests in progress until ctx ends, and disconnects the clients. It also follows a Start
	// that has failed.
	Shutdown(ctx context.Context)
}

// GatewayPorts are the addresses that a gateway adds to the port file, as host:port.
type GatewayPorts struct {
	Kafka  string `json:"kafka,omitempty"`
	SQS    string `json:"sqs,omitempty"`
	Status string `json:"gateway-http,omitempty"`
}

// gatewayState is the gateway of a running node. The zero value means that there is none.
type gatewayState struct {
	gateway Gateway
	ports   GatewayPorts
	failed  <-chan error
	failure error // from failed; set by await
}

// start starts g unless it is nil. The gateway stops with the HTTP API, because the requests of both need the server.
func (s *gatewayState) start(g Gateway, n *node.Node, log *slog.Logger) (err error) {
	if g == nil {
		return nil
	}
	stopHTTPAPI := n.StopAPI
	n.StopAPI = func(ctx context.Context) error {
		g.Shutdown(ctx)
		return stopHTTPAPI(ctx)
	}
	s.gateway = g
	s.ports, s.failed, err = g.Start(n, log)
	return err
}

func (s *gatewayState) beginDrain() {
	if s.gateway != nil {
		s.gateway.BeginDrain()
	}
}

package main

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/monitoring"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/textfile"
)

// sources lists the certificates and authorities that the gateway uses, toward its clients and toward the broker, so
// that their expiry can be watched. Each is named by its flag, and those toward the broker have other flags when the
// gateway runs inside a node. listener is the certificate for clients, or nil without TLS.
func (g *gateway) sources(listener *guard.Certificate) (list []certs.ExpirySource) {
	if listener != nil && !g.sharesCertificate {
		source := certs.Served("--listen-cert", listener.Config(), "")
		source.Outdated = listener.Outdated
		source.Advertised = g.flags.Lookup("kafka-advertise").Value.String()
		list = append(list, source)
	}
	if g.listenCA != "" && !g.sharesCertificate {
		list = append(list, certs.Bundle("--listen-client-ca", g.listenCA))
	}
	prefix := "--tls-"
	if g.local != nil {
		prefix = "--nodes-"
	}
	if g.cert != "" {
		list = append(list, certs.ChainFile(prefix+"cert", g.cert))
	}
	if g.ca != "" && g.ca != textfile.SystemCA {
		list = append(list, certs.Bundle(prefix+"ca", g.ca))
	}
	return list
}

// Certificates returns those in use.
func (g *gateway) Certificates() []certs.ExpirySource { return g.sources(g.certificate) }

// brokerTLS returns the TLS configuration for one connection to the broker. It reads the files each time, so that
// renewed certificates take effect without a restart. Each handshake also reports the broker's certificate chain, so
// that the gateway can warn before a part of it expires.
func (g *gateway) brokerTLS() (*tls.Config, error) {
	config, err := textfile.ClientTLS(g.ca, g.cert, g.key)
	if err != nil {
		return nil, err
	}
	config.VerifyConnection = func(state tls.ConnectionState) error {
		g.expiry.UseChains(state.VerifiedChains) // a broker does not know the root of its own certificate
		return nil
	}
	return config, nil
}

// checkConfig completes --check-config, after the flags and their files have been accepted. It prints a warning for
// each certificate that is due for renewal, and fails if one is not valid now.
func (g *gateway) checkConfig() error {
	status := certs.CheckExpiry(g.Certificates(), nil)
	for _, text := range status.OwnNotices() {
		fmt.Fprintln(stderr, "warning:", text)
	}
	if len(status.Invalid) > 0 {
		return cli.WithCode(cli.ExitConfig, errors.New(strings.Join(status.Invalid, "\n")))
	}
	_, err := fmt.Println("the configuration is valid")
	return err
}

// health is the answer of /healthz, in the broker's format.
type health struct {
	Status   string               `json:"status"` // ok or unwell
	Problems []monitoring.Problem `json:"problems"`
	Notices  []string             `json:"notices,omitempty"`
}

// healthz serves /healthz in the broker's format. The status is 503 if the gateway is not ready or one of its
// certificates is invalid. Notices, such as that of a certificate that will expire soon, do not change the status.
func (s *status) healthz(w http.ResponseWriter, _ *http.Request) {
	credentials := s.gateway.expiry.Status()
	h := health{Notices: credentials.Notices(false)}
	if err := s.unready(); err != nil {
		h.addProblem("ready", err.Error())
	}
	for _, text := range credentials.Problems() {
		h.addProblem("certificate", text)
	}
	h.write(w)
}

func (h *health) addProblem(check, text string) {
	h.Problems = append(h.Problems, monitoring.Problem{Check: check, Text: text})
}

// write sets the status from the problems, and sends the response.
func (h *health) write(w http.ResponseWriter) {
	w.Header().Set("Content-Type", "application/json; charset=utf-8")
	if len(h.Problems) > 0 {
		h.Status = "unwell"
		w.WriteHeader(http.StatusServiceUnavailable)
	} else {
		h.Status, h.Problems = "ok", []monitoring.Problem{} // a list in JSON, and not null
	}
	_ = json.NewEncoder(w).Encode(h) // the client has gone
}

package prepare

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAGatewayGetsFlagsForItsNodesAndCertificates(t *testing.T) {
	s := newSite(t)
	s.run("prepare", "a b c --gateway g --gateway h")
	environment := s.files()["gateways/h/gateway.env"]
	for _, want := range []string{
		"GATEWAY_FLAGS=",
		"--addr a:7654,b:7654,c:7654 ",
		"--tls-ca /etc/millrace/gateway/ca.crt ",
		"--listen-cert /etc/millrace/gateway/tls.crt ",
		"--listen-key /etc/millrace/gateway/tls.key ",
		"--kafka-advertise h:9092 ",
		"--kafka-gateways g:9092,h:9092 ",
	} {
		require.Contains(t, environment, want)
	}
}

func TestTheValuesOfAReleaseNameEachCertificateSecret(t *testing.T) {
	s := newSite(t)
	s.run("prepare", "--kubernetes queues/shop")
	files := s.files()
	for key, secret := range map[string]string{
		"secretName":        "shop-millrace-tls",
		"peerSecretName":    "shop-millrace-peer-tls",
		"gatewaySecretName": "shop-millrace-gateway-tls",
	} {
		require.Contains(t, files["values.yaml"], "\n  "+key+": "+secret+"\n")
		require.Contains(t, files["certificates.yaml"], secret)
	}
}

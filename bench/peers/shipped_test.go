package main

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Every deployment has its own addresses, files and credentials. Any other flag could change what is measured.
var siteFlags = strings.Fields(`--config --check-config --data-dir --listen --http --peer --join --auth
	--tls.cert --tls.key --cluster.tls_ca --cluster.tls_names
	--from-node --kafka --kafka-advertise --kafka-gateways --listen-cert --listen-key --listen-client-ca
	--sqs --sqs-hosts --sqs-keys`)

var (
	commentLine = regexp.MustCompile(`(?m)^\s*#.*$`)
	// tuning matches a flag, or a variable of Go's runtime.
	tuning = regexp.MustCompile(`--[a-z][-a-z._]*|\bGO[A-Z]{2,}\b`)
)

func TestMeasuredAndShippedGatewaysHaveTheSameSettings(t *testing.T) {
	one := []string{anyPort}
	texts := map[string]string{
		"a standalone node": strings.Join(oneProcessArgs, " "),
		"a secure node":     strings.Join(secureCluster{one, one, one, "cert.pem"}.nodeArgs(0), " "),
	}
	for _, file := range []string{
		"systemd/millrace.service", "systemd/cluster.conf", "systemd/gateway.conf",
		"compose/gateway-in-nodes.yaml", "compose/tls.yaml",
		"helm/millrace/templates/_gateway.tpl", "helm/millrace/templates/_helpers.tpl",
	} {
		text, err := os.ReadFile("../../deploy/" + file)
		if err != nil {
			t.Fatal(err)
		}
		texts[file] = commentLine.ReplaceAllString(string(text), "")
	}
	for source, text := range texts {
		for _, name := range tuning.FindAllString(text, -1) {
			if !slices.Contains(siteFlags, name) {
				t.Errorf("%s has %s: make it the default, so that benchmarks and deployments share it", source, name)
			}
		}
	}
}

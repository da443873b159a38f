package ids

import (
	"bytes"

	"github.com/millrace-mq/millrace/broker/partition/ids/idstate"
	"github.com/millrace-mq/millrace/protocol"
)

// attemptHeaders are the headers that describe an attempt to publish, and so differ between honest repeats of a message.
// A name that ends with a hyphen is a prefix. Checkpoints store fingerprints, so a change of this list turns the repeats of
// some remembered messages into conflicts.
var attemptHeaders = [...]string{
	"traceparent", "tracestate", "baggage", // W3C, as in OpenTelemetry
	"b3", "x-b3-", "uber-trace-id", "uberctx-", "ot-tracer-", "ot-baggage-", "grpc-trace-bin", "sw8", "sw8-",
	"x-amzn-trace-id", "x-cloud-trace-context", "x-datadog-", "dd-pathway-", "x-dynatrace", "x-instana-",
	"elastic-apm-traceparent", "newrelic", "sentry-trace", "diagnostic-id", "x-request-id", "x-correlation-id",
	"x-result-id", "x-call-digest", // Django's, which depend on when and how a call was enqueued
	"aws.message-id", "aws.trace-header", // the SQS gateway's, which are new for each request
}

// describesAttempt reports whether a header is one of attemptHeaders, in any case.
func describesAttempt(name []byte) bool {
	for _, known := range &attemptHeaders {
		compared := name
		if isPrefix := known[len(known)-1] == '-'; isPrefix && len(name) > len(known) {
			compared = name[:len(known)]
		}
		if len(compared) == len(known) && bytes.EqualFold(compared, []byte(known)) {
			return true
		}
	}
	return false
}

// probeOf hashes a message's ID, which is its first header, with its content, so that a repeat can be told from another
// message with the same ID. The content is its key, its value and its other headers in any order, except attemptHeaders.
//
// Checkpoints from below metadata level 9 have the hash without headers, so the probe also matches that form.
func probeOf(r *protocol.Record) idstate.Probe {
	_, id, headers, _ := r.Headers.Next()
	var sum uint64
	for name, value, rest, ok := headers.Next(); ok; name, value, rest, ok = rest.Next() {
		if !describesAttempt(name) {
			sum += idstate.HeaderSum(name, value)
		}
	}
	plain := idstate.FingerprintOf(id, r.Key, r.Value)
	return idstate.ProbeOf(plain.WithHeaders(sum), plain)
}

package jobs_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/millrace-mq/millrace/api/jobs"
)

func TestPatternHidesIDsAndKeepsCodes(t *testing.T) {
	for text, want := range map[string]string{
		"order 17 not found":                                                        "order <id> not found",
		"order-17: no invoice_2026":                                                 "order-<id>: no invoice_<id>",
		"user 550e8400-e29b-41d4-a716-446655440000 left":                            "user <id> left",
		"user abcdefab-e29b-41d4-a716-446655440000 left":                            "user <id> left",
		"charge ch_3NxyZ2eZvKYlo declined":                                          "charge ch_<id> declined",
		"dial tcp 10.0.3.7:5432: i/o timeout":                                       "dial tcp <id>: i/o timeout",
		"smtp 550 5.1.1 <jo.doe@example.com>: unknown":                              "smtp 550 5.1.1 <<id>>: unknown",
		"503 from /v1/orders/991 after 30.2s":                                       "503 from /v1/orders/<id> after <id>",
		"the carrier answered 503 for order 17":                                     "the carrier answered 503 for order <id>",
		"Responded with 429, then failed with 502":                                  "Responded with 429, then failed with 502",
		"order with 17 items":                                                       "order with <id> items",
		"upstream said 404":                                                         "upstream said 404",
		"HTTPError: 503 for /orders/404 of user 500":                                "HTTPError: 503 for /orders/<id> of user <id>",
		"Traceback (most recent call last):\n  File \"a.py\", line 7\nKeyError: 17": "KeyError: <id>",
		"exit status 2":                                                             "exit status 2",
		"HTTP/1.1 429, status:429, code=23505":                                      "HTTP/1.1 429, status:429, code=23505",
		"s3: x509 in job 9 für \xff":                                                "s3: x509 in job <id> für \uFFFD",
	} {
		assert.Equal(t, "rejected: "+want, (&jobs.Letter{Reason: "rejected", Error: text}).Pattern())
	}
	assert.Equal(t, "expired", (&jobs.Letter{Reason: "expired"}).Pattern())
}

func TestPatternLosesOnlyAStack(t *testing.T) {
	const (
		output    = "exit status 1: processing order 17\n"
		kept      = "exit status 1: processing order <id>\n"
		invalid   = "ValidationError: bad Order\ntotal\n  Field required"
		traceback = "Traceback (most recent call last):\n  File \"a.py\", line 7\n"
		goStack   = "\n\ngoroutine 1 [running]:\nmain.main()\n\t/app/main.go:7 +0x1d\n"
	)
	for _, c := range []struct{ text, want string }{
		{output + "card declined", kept + "card declined"},
		{output + "panic: no stack follows", kept + "panic: no stack follows"},
		{output + "TypeError: no total\n    at pay (pay.js:7:3)", kept + "TypeError: no total"},
		{output + "panic: nil map" + goStack, "panic: nil map"},
		{output + traceback + "KeyError: 'total'\n", "KeyError: 'total'"},
		{invalid, invalid},
		{traceback + invalid, invalid},
		{"a.Failed\n\tat a.B(B.java:7)\nCaused by: a.Refused\n\tat a.C(C.java:7)", "a.Failed; caused by a.Refused"},
	} {
		assert.Equal(t, "rejected: "+c.want, (&jobs.Letter{Reason: "rejected", Error: c.text}).Pattern())
	}
}

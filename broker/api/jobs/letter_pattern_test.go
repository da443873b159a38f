package jobs

import (
	"testing"

	"github.com/stretchr/testify/assert"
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
		assert.Equal(t, "rejected: "+want, (&Letter{Reason: "rejected", Error: text}).Pattern())
	}
	assert.Equal(t, "expired", (&Letter{Reason: "expired"}).Pattern())
}

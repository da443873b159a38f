//go:build !skiplong

package sqs

import (
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httplimit"
	"github.com/millrace-mq/millrace/protocol"
)

func TestSmallSendsLeaveTheMemoryReserveToSettlements(t *testing.T) {
	padding := strings.Repeat("x", 3000)
	for name, decode := range map[string]func(x *exchange, action string) error{
		"JSON": func(x *exchange, action string) error {
			return x.decodeAction("AmazonSQS."+action, []byte(`{"Padding":"`+padding+`"}`))
		},
		"query": func(x *exchange, action string) error {
			return x.decodeAction("", []byte("Action="+action+"&Padding="+padding))
		},
	} {
		t.Run(name, func(t *testing.T) {
			budget := &httplimit.Budget{Limit: 1 << 20}
			begin := func(action string) error {
				return decode(&exchange{r: &http.Request{URL: &url.URL{}}, quota: httplimit.Quota{Budget: budget}}, action)
			}
			var err error
			for sent := 0; err == nil && sent < 1000; sent++ {
				err = begin("SendMessage")
			}
			require.ErrorIs(t, err, protocol.Throttled)
			require.NoError(t, begin("DeleteMessageBatch"))
		})
	}
}

package httpapi_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

func TestHTTPSTakesFewCalls(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var links tlstest.Links
		config := tlstest.Config(t)
		a := serve(t, testenv.Start(t), func(o *httpapi.Options) { o.TLS = config })
		a.http = &http.Client{Transport: &http.Transport{DialContext: links.DialTLS(config), WriteBufferSize: 1 << 20, MaxConnsPerHost: 1}}
		defer a.http.CloseIdleConnections()
		const messages = 8
		value := strings.Repeat("v", tlstest.Transfer/messages)
		for range messages {
			r := a.send(a.request(t.Context(), "POST /v1/topics/t/messages", value))
			require.Less(t, r.StatusCode, 300)
		}
		a.ok("GET /v1/topics/t/messages?from=start")
		links.RequireLargeCalls(t, 2)
	})
}

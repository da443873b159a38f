package httpapi_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestShowingAQueueAgainReadsNoLog(t *testing.T) {
	costs(t, func(t *testing.T, a *api, measure func(func()) (int, int)) {
		a.topic("t", 4)
		a.ok("POST /v1/topics/t/queues", `{"name":"q"}`)
		for n := range 4 {
			a.publishPadded(fmt.Sprint("?partition=", n), 0, 2)
		}
		show := func() { a.ok("GET"+q).has("counts.ready", "8").has("demand", "8") }
		measure(show)
		bytes, requests := measure(show)
		require.Zero(t, bytes)
		_, explaining := measure(func() { a.ok("GET" + q + "/activity") })
		require.Equal(t, explaining+2, requests, "it also asks for outages and counts")
	})
}

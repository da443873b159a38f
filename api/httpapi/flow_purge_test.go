package httpapi_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const twoParts = `{"value":"a"},{"value":"b"}`

func TestSinglePartsArePurgedOnlyWithTheirWholeBatch(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.ok("POST"+q+"/ack", a.startFlow(`"consumer_in_flight":1000`).receipts(batchOf(twoParts)))
		a.ok("POST"+q+"/release", a.next("a b").receipts())
		require.Contains(t, a.do("POST"+q+"/messages/purge", `{"messages":["t/0@1"]}`).body, "one part of a larger batch")
		a.ok("POST"+q+"/messages/purge", `{"messages":["t/0@1","t/0@2"]}`).has("done", "2")
		a.next("")
		a.ok("GET"+q+"/job?offset=0&follow=true").has("state", "cancelled")
	})
}

func TestAPurgeCancelsNestedBatches(t *testing.T) {
	const inner = 300 // more than one step of the purge cancels
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		first := a.startFlow(`"consumer_in_flight":1000`)
		a.ok("POST"+q+"/ack", first.receipts(batchOf(strings.Repeat(twoParts+",", inner/2-1)+twoParts)))
		parts := a.next(strings.TrimSpace(strings.Repeat("a b ", inner/2)))
		for i := range inner {
			a.endOne(parts, i, "ack", batchOf(twoParts))
		}
		a.next(strings.TrimSpace(strings.Repeat("a b ", inner)))
		a.ok("GET"+q+"/deletion").has("leased", "600").has("batches", "301")
		a.ok("POST"+q+"/purge?preview=true").has("purged", "600").has("removal.batches", "301").
			has("removal.warnings.*", "301 batches are cancelled, so their callbacks do not run.")
		a.ok("POST"+q+"/purge").has("purged", "600")
		a.next("")
		a.ok("GET"+q+"/job?offset=0&follow=true").has("state", "cancelled")
	})
}

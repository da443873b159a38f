package record

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestTimelineShowsMessageHistory(t *testing.T) {
	const ms = uint64(1e6)
	const s = 1000 * ms
	at := 1_796_000_000 * s
	got := Timeline("orders", 3, []protocol.TraceEvent{
		{Kind: protocol.TraceScheduled, At: at, Lease: 17, Until: at + 10*s},
		{Kind: protocol.TraceMoved, At: at + s, Lease: 17, Until: at + 5*s},
		{Kind: protocol.TraceFired, At: at + 5*s + 3*ms, Lease: 17, Until: at + 65*s + 3*ms, Reason: "batch of 12"},
		{Kind: protocol.TraceDelivered, At: at + 5*s + 118*ms, Attempt: 1, Until: at + 35*s + 118*ms, Subscription: "mailer", Actor: "w-1"},
		{Kind: protocol.TraceExtended, At: at + 20*s, Until: at + 50*s, Subscription: "mailer", Actor: "w-1", Reason: "4 times"},
		{Kind: protocol.TraceLeaseLost, At: at + 50*s, Until: at + 51*s, Subscription: "mailer", Actor: "w-1"},
		{Kind: protocol.TraceDelivered, At: at + 51*s, Attempt: 2, Until: at + 81*s, Subscription: "mailer", Actor: "w\x1b-2"},
		{Kind: protocol.TraceNacked, At: at + 51*s + ms, Attempt: 2, Until: at + 53*s + ms, Subscription: "mailer", Actor: "w-2", Reason: "smtp 550\nits stack"},
		{Kind: protocol.TraceAcked, At: at + 51*s + 30*ms, Subscription: "mailer", Actor: "w-2"},
		{Kind: protocol.TraceRedriven, Reason: "1"},
		{Kind: protocol.TraceRetained, Until: 0},
	})
	require.Equal(t, ""+
		" 0.000s  SCHEDULED                     orders/3#17, due in 10s\n"+
		"+1.000s  MOVED                         orders/3#17, due in 4s\n"+
		"+5.003s  FIRED                         orders/3#17, 3ms after it was due, batch of 12, expires in 1m\n"+
		"+5.118s  DELIVERED   mailer/w-1        attempt 1, lease 30s\n"+
		"+20.00s  EXTENDED    mailer/w-1        4 times, lease 30s more\n"+
		"+50.00s  LEASE LOST  mailer/w-1        again in 1s\n"+
		"+51.00s  DELIVERED   mailer/w\\u001b-2  attempt 2, lease 30s\n"+
		"+51.00s  NACKED      mailer/w-2        smtp 550…, again in 2s\n"+
		"+51.03s  ACKED       mailer/w-2        total 46.03s, work 0.030s\n"+
		"         REDRIVEN                      back from the dead letters, 1\n"+
		"         RETAINED                      forever\n", got)
}

func TestTimelineHasNoNegativeTimesWithClockSkew(t *testing.T) {
	got := Timeline("t", 0, []protocol.TraceEvent{
		{Kind: protocol.TraceDelivered, At: 1 << 63, Until: 5},
		{Kind: protocol.TraceAcked, At: 7},

		{Kind: 99},
	})
	require.NotContains(t, got, "-")
	require.Contains(t, got, "EVENT 99")
}

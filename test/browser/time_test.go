package browser

import (
	"encoding/json"
	"fmt"
	"hash/crc32"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// zones are east and west of UTC. A browser in UTC would hide every mistake with zones.
var zones = []string{"Asia/Kolkata", "America/Los_Angeles"}

// zoneOf divides the tests between the zones.
func zoneOf(t testing.TB) string {
	return zones[crc32.ChecksumIEEE([]byte(t.Name()))%uint32(len(zones))]
}

func (b *browser) setZone(name string) {
	b.call("Emulation.setTimezoneOverride", params{"timezoneId": name}, nil)
}

func TestAShownTimeMeansTheSameInEveryField(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	for i := range 10 {
		publish(t, server.Client, client.Message{Topic: "sales", Value: fmt.Appendf(nil, "event-%d", i)})
		time.Sleep(2 * time.Millisecond) // the console shows milliseconds
	}
	work(t, server.Client, "sales", "view", 10, func(*client.Delivery) error { return nil })
	commitStart(t, server.Client, "audit", "sales")

	b := startBrowser(t, server.url())
	for zone, suffix := range map[string]string{"Asia/Kolkata": `\+05:30`, "America/Los_Angeles": `-0[78]:00`, "UTC": "UTC"} {
		b.setZone(zone)
		b.open("/topics/sales")
		var shown string
		require.NoError(t, json.Unmarshal(b.until(`find('tbody tr', 'event-4')?.querySelector('[data-label=Time]').textContent`), &shown))
		require.Regexp(t, `^[\d-]{10} [\d:.]{12} `+suffix+`$`, shown)

		b.enter("from", shown)
		b.click("main button", "Search")
		b.seeNo("tbody tr", "event-3")
		b.see("tbody tr", "event-4")

		for _, c := range []struct{ page, action, field, preview string }{
			{"/topics/sales", "Trim", "before", "removes 4 messages"},
			{"/topics/sales/queues/view", "Rewind", "to", "at most 6 finished messages"},
			{"/groups/audit", "Seek", "to", "and skip at most 4."},
		} {
			b.open(c.page)
			b.click("main button", c.action)
			b.enter(c.field, shown)
			b.click("dialog button", "Preview")
			b.see("dialog p", c.preview)
			b.see("dialog p", "The position is "+shown)
			b.click("dialog button", "Cancel")
		}
	}
}

// commitStart creates a group that has read nothing of a topic.
func commitStart(t *testing.T, c *client.Client, group, topic string) {
	_, err := c.SeekGroup(t.Context(), group, topic, []protocol.OffsetsItem{{Position: protocol.Start}}, false)
	require.NoError(t, err)
}

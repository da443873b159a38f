package browser

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// unreadable lists the parts of a page that are too wide, and the texts of wanted that no row shows. A text is shown if
// each of its ends is the topmost thing at its place, which is not so where a cell or the screen cuts it off.
const unreadable = `(wanted => {
	const isShown = (node, at) => {
		const range = new Range();
		range.setStart(node, at);
		range.setEnd(node, at + 1);
		scrollBy(0, range.getBoundingClientRect().top - innerHeight / 2);
		const { x, y, width, height } = range.getBoundingClientRect();
		return node.parentElement.contains(document.elementFromPoint(x + width / 2, y + height / 2));
	};
	const nodes = [...document.querySelectorAll('td, td *')].flatMap(e => [...e.childNodes]).filter(n => n instanceof Text);
	const hidden = wanted.split('|').filter(text => text && !nodes.some(node => {
		const at = node.data.indexOf(text);
		return at >= 0 && isShown(node, at) && isShown(node, at + text.length - 1);
	}));
	scrollTo(0, 0);
	const wide = [document.documentElement, ...document.querySelectorAll('.scroll, .tabs, .card, dialog')]
		.filter(e => e.scrollWidth > e.clientWidth);
	return [...hidden, ...wide.map(e => 'too wide: ' + e.innerText.slice(0, 60))];
})(%s)`

// assertFits checks that nothing is unreadable on a phone or a laptop.
func (b *browser) assertFits(name, wanted string) {
	b.t.Helper()
	for _, size := range [][2]int{{390, 1500}, {1280, 1000}} {
		b.call("Emulation.setDeviceMetricsOverride",
			params{"width": size[0], "height": size[1], "deviceScaleFactor": 1, "mobile": false}, nil)
		assert.Equal(b.t, "[]", string(b.until(unreadable, wanted)), "%s at %d pixels", name, size[0])
		b.screenshot(fmt.Sprint(name, "-", size[0]))
	}
}

func TestRealDataFitsWhileANodeIsStopped(t *testing.T) {
	nodes := system.StartCluster(t, system.ClusterOptions{API: true})
	b := startBrowser(t, consoleURL(nodes[0].API))
	b.open("/cluster")
	b.see(".tiles", "Nodes up3 of 3")
	fillBilling(t, connect(t, nodes[0].Client))
	b.open(billingPage)
	b.see(".diagnosis", "No worker")

	nodes[1].Kill()
	b.open("/cluster?topic=" + billingTopic)
	b.see(".tiles", "Nodes up2 of 3")
	b.see(".tiles", "Without a leader0")
	for partition := range 3 {
		row := fmt.Sprintf("tr:nth-child(%d):has(button)", partition+1)
		b.see(row+" .badge.bad", "down")
		b.seeNo(row+" .badge.bad", "no-leader")
		b.click(row+" button", "Transfer")
		b.see("select", "(down)")
		choices := b.until(`[...find('select', '').options].map(o => o.text.includes('down') ? o.disabled : o.selected)`)
		require.JSONEq(t, "[true, true]", string(choices))
		b.click("dialog button", "Cancel")
	}

	const topic, value = "/topics/" + billingTopic, `|{"invoice":"in_71`
	for _, page := range []struct{ name, path, wanted string }{
		{"topics", "/topics", ""},
		{"messages", topic, "550e8400|440000" + value},
		{"letter-messages", topic + ".dlq", "550e8400|440000" + value},
		{"topic-partitions", topic + "/partitions", ""},
		{"topic-queues", topic + "/queues", ""},
		{"topic-keys", topic + "/keys", ""},
		{"topic-settings", topic + "/settings", ""},
		{"queues", "/queues", ""},
		{"jobs", billingPage, "/0@2|KeyError: 'billing_address'" + value},
		{"finished", billingPage + "/finished", "/0@1|upstream said 503" + value},
		{"delayed", billingPage + "/delayed", "/0#" + value},
		{"queue-letters", billingPage + "/dead-letters", "/0@1|upstream said 404|upstream said 503" + value},
		{"job", billingPage + "/job?address=0@2", ""},
		{"activity", billingPage + "/activity", ""},
		{"workers", billingPage + "/workers", ""},
		{"queue-partitions", billingPage + "/partitions", ""},
		{"letter-topics", "/dead-letters", ""},
		{"letters", "/dead-letters/" + billingTopic + ".dlq", "/0@1|upstream said 404|upstream said 503" + value},
		{"groups", "/groups", ""},
		{"group", "/groups/" + billingGroup, ""},
		{"schedules", "/schedules", ""},
		{"search", "/search?text=" + uuid(0), "/0@0"},
		{"trace", "/trace?partition=0&offset=0&topic=" + billingTopic, ""},
		{"cluster", "/cluster", ""},
		{"overview", "/", ""},
	} {
		b.open(page.path)
		b.seeNo("main [role=alert]", "") // a page recovers by itself once the partitions have new leaders
		b.assertFits("real-"+page.name, page.wanted)
	}

	b.open(billingPage + "/dead-letters")
	b.see("tr", "3rejectedbilling.errors.GatewayError: upstream said 404")
	b.see("tr", "3rejectedbilling.errors.GatewayError: upstream said 503")
}

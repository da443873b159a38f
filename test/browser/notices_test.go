package browser

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// The held upgrade is real. A proxy supplies the status, since cutting a link between processes needs root.
func TestPagesShowNoticesAndCutLinks(t *testing.T) {
	server := startBroker(t, t.TempDir(), []string{"--upgrade.hold", "0.10.0"})
	status := adminwire.Status{Stale: true, CutLinks: []string{"a reaches b only through c"}, ZoneExamples: map[string]string{"orders/1": "east"},
		Nodes: []adminwire.Node{{Client: "c", CopyBytesLeft: 3 << 30, CopyBytesTotal: 4 << 30, CopyBytesPerSecond: 64 << 20, CopySecondsLeft: 48}},
		Partitions: []adminwire.Partition{{Topic: "orders", Leader: "a", CriticalZone: "west",
			Replicas: []adminwire.Replica{{Client: "b", State: adminwire.InSync, DiskFull: true}}}}}
	target, err := url.Parse(server.url())
	require.NoError(t, err)
	routes := http.NewServeMux()
	routes.Handle("/", httputil.NewSingleHostReverseProxy(target))
	routes.HandleFunc("/v1/cluster", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		assert.NoError(t, json.NewEncoder(w).Encode(map[string]adminwire.Status{"status": status}))
	})
	proxy := httptest.NewServer(routes)
	t.Cleanup(proxy.Close)

	b := startBrowser(t, proxy.URL+"/")
	b.open("/")
	b.see("main .note", "the upgrade is held")
	b.see(".tiles", "Healthy")
	b.open("/cluster")
	for _, text := range []string{"a reaches b only through c", "the upgrade is held", "may be out of date", "orders/1Needs zone east", "orders/0Needs zone west", "disk full",
		"1 GiB of 4 GiB", "64 MiB/s", "48 s"} {
		b.see("main", text)
	}
	b.screenshot("notices")
}

package browser

import (
	"fmt"
	"strconv"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// BenchmarkFirstPaint loads pages of a broker with 10,000 topics without the browser's cache. It reports the time
// from the start of the navigation until the page shows data.
func BenchmarkFirstPaint(b *testing.B) {
	const topics, creators = 10_000, 16
	server := startBroker(b, b.TempDir(), nil)
	var wg sync.WaitGroup
	for first := range creators {
		wg.Go(func() {
			for i := first; i < topics; i += creators {
				_, err := server.EnsureTopic(b.Context(), fmt.Sprint("topic-", i))
				assert.NoError(b, err)
			}
		})
	}
	wg.Wait()
	tab := startBrowser(b, server.url())
	tab.call("Network.enable", nil, nil)
	tab.call("Network.setCacheDisabled", params{"cacheDisabled": true}, nil)
	for _, page := range []struct{ name, path, selector, text string }{
		{"overview", "/", ".tiles", "10,000"}, {"overview complete", "/", ".note", "Nothing needs attention"}, {"topics", "/topics", "h2", "10,000 topics"},
	} {
		b.Run(page.name, func(b *testing.B) {
			tab.t = b
			total := 0.0
			for b.Loop() {
				tab.navigate("about:blank")
				tab.navigate(server.url() + "#" + page.path)
				elapsed, err := strconv.ParseFloat(string(tab.until(`find(%s, %s) && performance.now()`, page.selector, page.text)), 64)
				require.NoError(b, err)
				total += elapsed
			}
			b.ReportMetric(total/float64(b.N), "ms/paint")
		})
	}
}

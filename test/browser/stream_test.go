package browser

import (
	"bytes"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// firefoxSettings turn off Firefox's own traffic. What remains cannot resolve a name.
var firefoxSettings = params{
	"network.dns.disabled": true, "network.trr.mode": 5, "network.proxy.type": 0, "network.captive-portal-service.enabled": false,
	"network.connectivity-service.enabled": false, "network.manage-offline-status": false, "network.prefetch-next": false,
	"app.update.auto": false, "app.update.disabledForTesting": true, "app.normandy.enabled": false, "extensions.update.enabled": false,
	"extensions.getAddons.cache.enabled": false, "extensions.systemAddon.update.enabled": false, "media.gmp-manager.updateEnabled": false,
	"datareporting.policy.dataSubmissionEnabled": false, "datareporting.healthreport.uploadEnabled": false, "datareporting.usage.uploadEnabled": false,
	"toolkit.telemetry.enabled": false, "toolkit.telemetry.unified": false, "telemetry.fog.test.localhost_port": -1, "dom.push.connection.enabled": false,
	"browser.safebrowsing.malware.enabled": false, "browser.safebrowsing.phishing.enabled": false, "browser.safebrowsing.downloads.enabled": false,
	"browser.safebrowsing.blockedURIs.enabled": false, "browser.safebrowsing.update.enabled": false, "browser.search.update": false,
	"browser.region.update.enabled": false, "browser.region.network.url": "", "services.settings.server": "data:,#remote-settings-dummy/v1",
	"browser.newtabpage.enabled": false, "browser.newtab.preload": false, "browser.topsites.contile.enabled": false, "browser.aboutwelcome.enabled": false,
	"browser.preonboarding.enabled": false, "browser.startup.homepage_override.mstone": "ignore", "browser.shell.checkDefaultBrowser": false,
	"dom.ipc.processPrelaunch.enabled": false,
}

func startFirefox(t *testing.T, page string) {
	program := system.Tool(t, "firefox-esr", "firefox")
	profile, err := os.MkdirTemp("", "millrace-firefox-")
	require.NoError(t, err)
	var settings []byte
	for name, value := range firefoxSettings {
		settings = fmt.Appendf(settings, "user_pref(%q, %#v);\n", name, value)
	}
	require.NoError(t, os.WriteFile(filepath.Join(profile, "user.js"), settings, 0o600))
	cmd := exec.Command(program, "--headless", "--no-remote", "--profile", profile, page)
	cmd.Env = []string{"HOME=" + profile, "MOZ_CRASHREPORTER_DISABLE=1", "MOZ_REMOTE_SETTINGS_DEVTOOLS=1"} // the last lets services.settings.server apply
	cmd.SysProcAttr, cmd.WaitDelay = &syscall.SysProcAttr{Setpgid: true}, time.Second
	p := system.Launch(t, cmd)
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // it may have exited
		p.Kill()
		_ = os.RemoveAll(profile) // a dying content process may still write there
	})
}

// followers is what the streams of testdata/follow.js have reported.
type followers struct {
	t     *testing.T
	count int

	mu     sync.Mutex
	events map[string][]string // by stream
	since  map[string]int      // where the current step begins
}

func (f *followers) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	text, _ := io.ReadAll(r.Body) // a broken report fails the step that waits for it
	f.mu.Lock()
	defer f.mu.Unlock()
	stream := r.URL.Query().Get("stream")
	f.events[stream] = append(f.events[stream], string(text))
}

// await waits until every stream has reported events with these beginnings, in order, since the previous await.
func (f *followers) await(want ...string) {
	f.t.Helper()
	began := time.Now()
	for ; ; time.Sleep(10 * time.Millisecond) {
		f.mu.Lock()
		reached, state := map[string]int{}, ""
		for stream, events := range f.events {
			rest, i := want, f.since[stream]
			for ; i < len(events) && len(rest) > 0; i++ {
				if strings.HasPrefix(events[i], rest[0]) {
					rest = rest[1:]
				}
			}
			if len(rest) == 0 {
				reached[stream] = i
			} else {
				state += fmt.Sprintf("\n%s: %q", stream, events)
				if slices.Contains(events, "closed") {
					began = time.Time{}
				}
			}
		}
		f.mu.Unlock()
		if len(reached) == f.count {
			f.since = reached
			return
		}
		require.Less(f.t, time.Since(began), system.Patience/2, "%d of %d streams reported %q:%s", len(reached), f.count, want, state)
	}
}

// cutter ends a response in the middle of a message's event, after the id, for each client and topic once.
type cutter struct {
	http.ResponseWriter
	done *sync.Map
	key  string
}

func (c cutter) Unwrap() http.ResponseWriter { return c.ResponseWriter }

func (c cutter) Write(p []byte) (int, error) {
	if i := bytes.Index(p, []byte(`"value":"three"`)); i >= 0 {
		if _, done := c.done.LoadOrStore(c.key, true); !done {
			_, _ = c.ResponseWriter.Write(p[:i]) // the connection ends either way
			_ = http.NewResponseController(c.ResponseWriter).Flush()
			panic(http.ErrAbortHandler)
		}
	}
	return c.ResponseWriter.Write(p)
}

// Three implementations of EventSource follow a topic of 1 and one of 33 partitions: directly, through nginx, and through
// a proxy that cuts an event in two. Messages are published while they are disconnected.
func TestEventSourceNeverSkipsOrGivesUp(t *testing.T) {
	node, npm := system.Tool(t, "node", "nodejs"), system.Tool(t, "npm")
	if _, err := os.Stat("testdata/node_modules/eventsource"); err != nil {
		p := system.Start(t, exec.Command(npm, "ci", "--prefix", "testdata", "--ignore-scripts", "--no-audit", "--no-fund"))
		require.Zero(t, p.Wait(t), "%s", &p.Stderr)
	}
	const clients, routes, topics = 3, 3, 2
	f := &followers{t: t, count: clients * routes * topics, events: map[string][]string{}}

	// A page must have the origin of its streams, so the test serves it at the API's address before the broker does.
	mux, ready, start := http.NewServeMux(), make(chan struct{}, clients*routes), make(chan struct{})
	control, direct := httptest.NewServer(mux), httptest.NewServer(mux)
	t.Cleanup(control.Close)
	t.Cleanup(direct.Close)
	api := direct.Listener.Addr().(*net.TCPAddr).String()
	nginx := "http://" + startNginx(t, api, "location /page/ { proxy_pass "+control.URL+"; }")
	mux.Handle("POST /report", f)
	mux.HandleFunc("POST /ready", func(http.ResponseWriter, *http.Request) {
		ready <- struct{}{}
		select {
		case <-start:
		case <-t.Context().Done():
		}
	})
	mux.HandleFunc("GET /page/follow.js", func(w http.ResponseWriter, r *http.Request) { http.ServeFile(w, r, "testdata/follow.js") })
	mux.HandleFunc("GET /page/{client}/{route}", func(w http.ResponseWriter, r *http.Request) {
		name, route := r.PathValue("client"), r.PathValue("route")
		fmt.Fprintf(w, `<!doctype html><script type="module">import {follow} from '/page/follow.js'; follow(EventSource, %q, %q, %q)</script>`,
			control.URL, map[string]string{"nginx": "/millrace"}[route], name+"/"+route)
		if route == "cut" {
			fmt.Fprintf(w, `<iframe src="%s/page/%s/direct"></iframe><iframe src="%s/page/%[2]s/nginx"></iframe>`, direct.URL, name, nginx)
		}
	})
	proxy, cuts := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: api}), new(sync.Map)
	proxy.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }
	proxy.ErrorLog = log.New(io.Discard, "", 0)
	mux.HandleFunc("GET /v1/", func(w http.ResponseWriter, r *http.Request) {
		proxy.ServeHTTP(cutter{w, cuts, r.UserAgent() + r.URL.Path}, r)
	})

	startFirefox(t, control.URL+"/page/firefox/cut")
	system.Start(t, exec.Command(node, "testdata/follow.js", control.URL, "direct="+direct.URL, "nginx="+nginx+"/millrace", "cut="+control.URL))
	startBrowser(t, control.URL+"/page/chromium/cut")
	require.Eventually(t, func() bool { return len(ready) == cap(ready) }, system.Patience, 10*time.Millisecond)
	direct.Close()
	nodes := system.NewCluster(t, system.ClusterOptions{API: true})
	nodes[0].Listen.API = api
	nodes.Start(t)
	first, c := nodes[0], connect(t, nodes[1].Client)
	create := func() {
		ensureTopic(t, c, "quiet", client.TopicPartitions(1), client.TopicReplicas(3))
		ensureTopic(t, c, "wide", client.TopicPartitions(33), client.TopicReplicas(3))
	}
	remove := func() {
		require.NoError(t, c.DeleteTopic(t.Context(), "quiet"))
		require.NoError(t, c.DeleteTopic(t.Context(), "wide"))
	}
	send := func(value string) {
		publish(t, c, client.Message{Topic: "quiet", Value: []byte(value)}, client.Message{Topic: "wide", Key: []byte("k"), Value: []byte(value)})
	}
	create()
	close(start)
	f.await("cursor")

	// A crash before the first message.
	first.Kill()
	send("one")
	f.await("interrupted", "interrupted")
	first.Start(t)
	f.await("message one")

	// A loss of quorum, which both the open streams and their reconnects meet.
	nodes[1].Signal(t, syscall.SIGSTOP)
	nodes[2].Signal(t, syscall.SIGSTOP)
	f.await("problem", "problem")
	nodes[1].Signal(t, syscall.SIGCONT)
	nodes[2].Signal(t, syscall.SIGCONT)
	send("two")
	f.await("message two")

	// A drain, during which the topics are created again and grow past the cursors.
	first.Signal(t, syscall.SIGTERM)
	require.Zero(t, first.Wait(t))
	remove()
	create()
	for _, value := range []string{"three", "four", "five"} {
		send(value)
	}
	first.Start(t)
	f.await("reset", "message five")

	remove()
	f.await("problem UNKNOWN_TOPIC", "closed")
	f.mu.Lock()
	defer f.mu.Unlock()
	for stream, events := range f.events {
		messages := slices.DeleteFunc(slices.Clone(events), func(e string) bool { return !strings.HasPrefix(e, "message") })
		if strings.HasSuffix(stream, "wide") { // may repeat a group
			messages = slices.Compact(messages)
		}
		require.Equal(t, []string{"message one", "message two", "message three", "message four", "message five"}, messages, stream)
	}
}

package browser

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// freeAddr returns a loopback address for a program that cannot report a port of its own choice.
func freeAddr(t testing.TB) string { return system.FreeAddrs(t, "127.0.0.1", 1)[0] }

// named returns a URL of a loopback address that the browser takes for another machine's.
func named(addr string) string { return "http://" + strings.Replace(addr, "127.0.0.1", "mq.test", 1) }

// startNginx runs the configuration of the manual in front of an API, with more locations, and returns its address.
func startNginx(t *testing.T, api, locations string) string {
	program, dir, addr := system.Tool(t, "nginx", "/usr/sbin/nginx"), t.TempDir(), freeAddr(t)
	manual, err := os.ReadFile("../../docs/applications/http.md")
	require.NoError(t, err)
	site := regexp.MustCompile("(?s)```nginx\n(.*?)```").FindSubmatch(manual)
	require.NotNil(t, site)
	text := "daemon off; master_process off; pid nginx.pid; events {}\nhttp {\naccess_log off;\n"
	for _, kind := range []string{"client_body", "proxy", "fastcgi", "scgi", "uwsgi"} {
		text += fmt.Sprintf("%s_temp_path %[1]s;\n", kind)
	}
	text += strings.NewReplacer("listen 8080;", "listen "+addr+";\n"+locations, "127.0.0.1:7680", api,
		"include proxy_params", "include /etc/nginx/proxy_params").Replace(string(site[1])) + "}\n"
	require.NoError(t, os.WriteFile(filepath.Join(dir, "nginx.conf"), []byte(text), 0o600))
	p := system.Start(t, exec.Command(program, "-p", dir, "-c", filepath.Join(dir, "nginx.conf")))
	require.Eventually(t, func() bool {
		c, err := net.Dial("tcp", addr)
		return err == nil && c.Close() == nil || p.Exited()
	}, system.Patience, 10*time.Millisecond)
	require.False(t, p.Exited(), "%s", &p.Stderr)
	return addr
}

func TestBehindNginx(t *testing.T) {
	dir, password := t.TempDir(), filepath.Join(t.TempDir(), "password")
	require.NoError(t, os.WriteFile(password, []byte("correct horse"), 0o600))
	p := system.Start(t, exec.Command(system.Binary(t), "user", "add", "root", "--role", "admin", "--new-password", password, "--data-dir", dir))
	require.Zero(t, p.Wait(t), "%s", &p.Stderr)
	server := startBroker(t, dir, []string{"--auth", "on", "--listen.api_hosts", "mq.test"}, client.User("root", "correct horse"))
	ensureTopic(t, server.Client, "t")
	addr := startNginx(t, server.ports.API, "location /defaults/ { include /etc/nginx/proxy_params; proxy_pass "+server.url()+"; }")

	// Over plain HTTP a browser sends Sec-Fetch-Site to a loopback address, but not to a name.
	b := startBrowser(t, "about:blank")
	for i, base := range []string{"http://" + addr + "/millrace", named(addr) + "/defaults"} {
		b.navigate(base)
		if strings.HasPrefix(base, named(addr)) { // the console offers no login there
			b.see("h1", "Logging in needs HTTPS")
			b.until(`window.login ??= import('./api.js').then(
				api => api.send('POST', '/login', {user: 'root', password: 'correct horse'})).then(() => true)`)
			b.open("/")
		} else {
			b.logIn("root", "correct horse")
		}
		b.see("#account", "Logged in as root")
		b.open("/topics/t?live=1")
		b.see(".badge", "Live")
		b.click("main button", "Publish")
		b.enter("value", fmt.Sprint("proxied ", i))
		b.click("dialog button", "Publish")
		b.see("td", fmt.Sprint("proxied ", i))
	}

	// A page on another port is of the same site, so the browser sends the login cookie with its requests.
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "<!doctype html>") }))
	defer other.Close()
	b.foreign = true
	b.navigate(named(other.Listener.Addr().String()))
	b.until(`(window.done ??= Promise.allSettled([{mode: 'no-cors'}, {headers: {'X-Requested-With': 'x'}}].map(
		more => fetch(%s, {method: 'POST', body: 'forged', credentials: 'include', ...more}))).then(() => document.body.append('sent')), find('body', 'sent'))`,
		named(addr)+"/defaults/v1/topics/t/messages")

	call := func(want int, method, path, body string, header ...string) (string, http.Header) {
		t.Helper()
		r, err := http.NewRequest(method, "http://"+addr+path, strings.NewReader(body))
		require.NoError(t, err)
		r.SetBasicAuth("root", "correct horse")
		for i := 0; i < len(header); i += 2 {
			r.Header.Set(header[i], header[i+1])
		}
		response, err := new(http.Transport).RoundTrip(r)
		require.NoError(t, err)
		defer response.Body.Close()
		text, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		require.Equal(t, want, response.StatusCode, "%s %.100s: %.500s", method, path, text)
		return string(text), response.Header
	}
	for _, prefix := range []string{"/millrace", "/defaults"} {
		text, header := call(200, "GET", prefix+"/v1/topics/t/messages", "")
		require.Regexp(t, "^2 2~", fmt.Sprint(strings.Count(text, "\n"), " ", header.Get("Millrace-Cursor")), text)
		text, _ = call(200, "GET", prefix+"/v1/topics/t/messages?wait=10ms&cursor=2", "")
		require.Empty(t, text)
		text, _ = call(200, "GET", prefix+"/v1/openapi.json", "")
		servers := regexp.MustCompile(`"servers": \[\s*{\s*"url": "(.*)"`).FindStringSubmatch(text)
		require.Equal(t, prefix+"/", (&url.URL{Path: prefix + "/v1/openapi.json"}).ResolveReference(&url.URL{Path: servers[1]}).Path)
	}

	// What the manual's configuration adds to the defaults.
	batch := strings.Repeat(`{"value":"`+strings.Repeat("x", 600_000)+"\"}\n", 2)
	call(200, "POST", "/millrace/v1/topics/large/messages", batch, "Content-Type", "application/x-ndjson")
	call(200, "GET", "/millrace/v1/topics/t/messages?cursor="+strings.Repeat("0", 22_000), "")
	call(404, "GET", "/millrace/v1/topics/t/queues/%2E%2E", "") // and not the topic
	_, header := call(400, "GET", "/millrace//app.js", "")
	require.Empty(t, header.Get("Location"))
	server.process.Kill()
	call(502, "GET", "/millrace/v1/topics/t/messages", "")
}

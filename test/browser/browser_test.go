// Package browser tests the web console, event streams and nginx in headless browsers against real brokers.
package browser

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

type params map[string]any

// browser drives one tab through the DevTools protocol, which Chromium speaks on descriptors 3 and 4 as
// NUL-terminated JSON. It fails the test on an uncaught exception, a console error or a policy violation.
type browser struct {
	t        testing.TB
	commands *os.File
	pipe     *os.File
	replies  *bufio.Reader
	session  string
	lastID   int
	loads    int  // of documents
	foreign  bool // the page is not the console, so errors in the log are expected
}

func startBrowser(t testing.TB, base string) *browser {
	commandsIn, commands, err := os.Pipe()
	require.NoError(t, err)
	replies, repliesOut, err := os.Pipe()
	require.NoError(t, err)
	profile, err := os.MkdirTemp("", "millrace-browser-")
	require.NoError(t, err)
	args := []string{"--headless", "--remote-debugging-pipe", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
		"--disable-component-update", "--disable-sync", "--hide-scrollbars", "--host-resolver-rules=MAP mq.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.*", "--user-data-dir=" + profile}
	if os.Geteuid() == 0 {
		args = append(args, "--no-sandbox") // Chromium does not start as root with its sandbox
	}
	cmd := exec.Command(system.Tool(t, "chromium", "chromium-browser", "google-chrome"), args...)
	cmd.ExtraFiles, cmd.SysProcAttr = []*os.File{commandsIn, repliesOut}, &syscall.SysProcAttr{Setpgid: true}
	cmd.WaitDelay = time.Second // the crash handler leaves the process group and keeps the output open
	p := system.Launch(t, cmd)
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // it may have exited
		p.Kill()
		_ = os.RemoveAll(profile) // a dying renderer may still write there
		commands.Close()
		replies.Close()
	})
	require.NoError(t, commandsIn.Close())
	require.NoError(t, repliesOut.Close())

	b := &browser{t: t, commands: commands, pipe: replies, replies: bufio.NewReader(replies)}
	var tab struct{ TargetID, SessionID string }
	b.call("Target.createTarget", params{"url": "about:blank"}, &tab)
	b.call("Target.attachToTarget", params{"targetId": tab.TargetID, "flatten": true}, &tab)
	b.session = tab.SessionID
	for _, domain := range []string{"Page", "Runtime", "Log"} {
		b.call(domain+".enable", nil, nil)
	}
	b.call("Emulation.setFocusEmulationEnabled", params{"enabled": true}, nil)
	b.setZone(zoneOf(t))
	b.resize(900)
	b.navigate(base)
	return b
}

// navigate loads a new document.
func (b *browser) navigate(url string) {
	loaded := b.loads
	b.call("Page.navigate", params{"url": url}, nil)
	for b.loads == loaded {
		b.receive()
	}
}

type reply struct {
	ID             int
	Method         string
	Params, Result json.RawMessage
	Error          *struct{ Message string }
}

func (b *browser) receive() (r reply) {
	b.t.Helper()
	require.NoError(b.t, b.pipe.SetReadDeadline(time.Now().Add(2*system.Patience)))
	text, err := b.replies.ReadBytes(0)
	require.NoError(b.t, err)
	require.NoError(b.t, json.Unmarshal(text[:len(text)-1], &r))
	if r.Method == "Page.loadEventFired" {
		b.loads++
	}
	var event struct {
		Type  string
		Entry struct{ Source, Level string }
	}
	_ = json.Unmarshal(r.Params, &event) // most events have other fields
	if r.Method == "Runtime.exceptionThrown" || r.Method == "Page.javascriptDialogOpening" || r.Method == "Runtime.consoleAPICalled" && event.Type == "error" ||
		event.Entry.Level == "error" && event.Entry.Source != "network" && !b.foreign {
		b.t.Fatalf("%s: %s", r.Method, r.Params)
	}
	return r
}

func (b *browser) call(method string, p params, result any) {
	b.t.Helper()
	b.lastID++
	request := params{"id": b.lastID, "method": method}
	if p != nil {
		request["params"] = p
	}
	if b.session != "" {
		request["sessionId"] = b.session
	}
	text, err := json.Marshal(request)
	require.NoError(b.t, err)
	_, err = b.commands.Write(append(text, 0))
	require.NoError(b.t, err)
	r := b.receive()
	for r.ID != b.lastID {
		r = b.receive()
	}
	require.Nil(b.t, r.Error, method)
	if result != nil {
		require.NoError(b.t, json.Unmarshal(r.Result, result))
	}
}

// until evaluates a JavaScript expression whenever the page changes, until it is truthy, and returns its value.
// The arguments are quoted into the expression's %s verbs. find(selector, text) gives a visible element with that text.
func (b *browser) until(expression string, args ...string) json.RawMessage {
	b.t.Helper()
	quoted := make([]any, len(args))
	for i, arg := range args {
		text, err := json.Marshal(arg)
		require.NoError(b.t, err)
		quoted[i] = text
	}
	expression = fmt.Sprintf(expression, quoted...)
	script := fmt.Sprintf(`new Promise((resolve, reject) => {
		const find = (selector, text) => [...([...document.querySelectorAll('dialog[open]')].at(-1) ?? document).querySelectorAll(selector)]
			.find(e => e.checkVisibility() && e.textContent.includes(text));
		const check = () => { const value = (%s); if (value) { observer.disconnect(); resolve(value instanceof Node || value); } };
		const observer = new MutationObserver(check);
		observer.observe(document, {subtree: true, childList: true, attributes: true, characterData: true});
		setTimeout(() => reject(new Error('the page shows:\n' + document.body.innerText.slice(0, 3000))), %d);
		check();
	})`, expression, (system.Patience / 2).Milliseconds())
	var answer struct {
		Result           struct{ Value json.RawMessage }
		ExceptionDetails *struct{ Exception struct{ Description string } }
	}
	b.call("Runtime.evaluate", params{"expression": script, "awaitPromise": true, "returnByValue": true}, &answer)
	if answer.ExceptionDetails != nil {
		b.t.Fatalf("waiting for %s: %s", expression, answer.ExceptionDetails.Exception.Description)
	}
	return answer.Result.Value
}

// open goes to a page of the console and waits until it has loaded.
func (b *browser) open(page string) {
	b.t.Helper()
	b.until(`(delete document.querySelector('main').dataset.page, location.hash === '#' + %s ? dispatchEvent(new Event('hashchange')) : location.hash = %[1]s)`, page)
	b.awaitPage()
}

// awaitPage waits until the page and all its live regions have loaded, which they do in any order.
func (b *browser) awaitPage() {
	b.t.Helper()
	b.until(`document.querySelector('main').dataset.page && !document.querySelector('[aria-busy]')`)
}

// see waits until an element that matches selector contains text. While a dialog is open, only it counts.
func (b *browser) see(selector, text string) {
	b.t.Helper()
	b.until(`find(%s, %s)`, selector, text)
}

func (b *browser) seeNo(selector, text string) {
	b.t.Helper()
	b.until(`!find(%s, %s)`, selector, text)
}

// click activates an enabled element. It is one step in the page, because live regions replace their elements.
// If the address changes, click waits until the new page has loaded, so that the next step sees all of it.
func (b *browser) click(selector, text string) {
	b.t.Helper()
	outcome := b.until(`(e => {
		if (!e || e.matches(':disabled, [aria-disabled]')) return false;
		observer.disconnect();
		const address = location.hash;
		e.focus();
		e.click();
		if (location.hash === address) return 'stayed';
		delete document.querySelector('main').dataset.page;
		return 'left';
	})(find(%s, %s))`, selector, text)
	if string(outcome) == `"left"` {
		b.awaitPage()
	}
}

// enter replaces the value of the field with that name.
func (b *browser) enter(name, value string) {
	b.t.Helper()
	b.until(`(e => e && (e.focus(), e.value = %s, e.tagName === 'SELECT' && e.dispatchEvent(new Event('change')), true))(find(%s, ''))`, value, fmt.Sprintf("main [name=%s], dialog [name=%[1]s]", name))
}

// press sends one key through the browser's input pipeline.
func (b *browser) press(key, text string, code int) {
	b.t.Helper()
	b.call("Input.dispatchKeyEvent", params{"type": "keyDown", "key": key, "text": text, "windowsVirtualKeyCode": code}, nil)
	b.call("Input.dispatchKeyEvent", params{"type": "keyUp", "key": key, "windowsVirtualKeyCode": code}, nil)
}

func (b *browser) resize(height int) {
	b.call("Emulation.setDeviceMetricsOverride", params{"width": 1440, "height": height, "deviceScaleFactor": 1, "mobile": false}, nil)
}

// screenshot saves the page in light and dark to the directory TEST_SCREENSHOTS, if that is set.
func (b *browser) screenshot(name string) {
	dir := os.Getenv("TEST_SCREENSHOTS")
	if dir == "" {
		return
	}
	for _, scheme := range []string{"dark", "light"} {
		b.call("Emulation.setEmulatedMedia", params{"features": []params{{"name": "prefers-color-scheme", "value": scheme}}}, nil)
		var image struct{ Data []byte }
		b.call("Page.captureScreenshot", nil, &image)
		require.NoError(b.t, os.WriteFile(filepath.Join(dir, name+"-"+scheme+".png"), image.Data, 0o644))
	}
}

package httpapi_test

import (
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// patience is how long something that must happen may take on a busy machine.
const patience = 2 * time.Minute

// startDev runs `millrace dev` and returns the URL of its API. The broker must stop cleanly.
func startDev(t *testing.T) string {
	return "http://" + system.Dev(t, "--data", t.TempDir(), "--http", "off").API
}

// fetch returns the body of a response, or the error as text.
func fetch(method, url, body string) string {
	request, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		return err.Error()
	}
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	return string(text)
}

func eventually(t *testing.T, want string, get func() string) {
	t.Helper()
	require.EventuallyWithT(t, func(c *assert.CollectT) { assert.Contains(c, get(), want) }, patience, 20*time.Millisecond)
}

// direct keeps an example's requests away from a proxy that the environment names.
func direct(cmd *exec.Cmd) *exec.Cmd {
	cmd.Env = []string{"no_proxy=127.0.0.1", "NO_PROXY=127.0.0.1"}
	return cmd
}

func TestTheShellExamplesOfTheManualWork(t *testing.T) {
	system.Tool(t, "curl")
	system.Tool(t, "jq")
	url := startDev(t)
	manual, err := os.ReadFile("../../docs/applications/http.md")
	require.NoError(t, err)
	script := "set -eo pipefail\ncurl() { command curl --fail-with-body \"$@\"; }\n"
	for _, block := range regexp.MustCompile("(?s)```bash\n(.*?)```").FindAllStringSubmatch(string(manual), -1) {
		script += strings.ReplaceAll(block[1], "http://127.0.0.1:7680", url)
		if strings.Contains(block[1], "/dead\"") { // dead-lettering is asynchronous
			script += `until curl -sS "$API/topics/orders/dead-letters" | jq -e '.dead_letters[0]' > /dev/null; do sleep 0.02; done` + "\n"
		}
	}
	cmd := direct(exec.Command(system.Tool(t, "bash"), "-c", script))
	cmd.Dir = t.TempDir()
	p := system.Start(t, cmd)
	require.Zero(t, p.Wait(t), "%s%s", &p.Stdout, &p.Stderr)
	for _, want := range []string{`{"partition":0,"offset":0,"level":"durable","count":1,"topic_id":"`, `"value":"hello"`, `"value_base64":"/w=="`, `"error":"card declined"`, `"moved":1`, `"retention":"3d"`, `"max_attempts":"10"`} {
		require.Contains(t, p.Stdout.String(), want)
	}
	leased, err := os.ReadFile(filepath.Join(cmd.Dir, "leased.json"))
	require.NoError(t, err)
	shown := regexp.MustCompile("(?s)```json\n(\\{\"messages\".*?)```").FindSubmatch(manual)
	varying := regexp.MustCompile(`"(receipt|timestamp)": ?"[^"]+"`)
	require.JSONEq(t, varying.ReplaceAllString(string(shown[1]), `"$1":0`), varying.ReplaceAllString(string(leased), `"$1":0`))
}

func TestTheJavaScriptExamplePublishesAndFollows(t *testing.T) {
	node := system.Tool(t, "node", "nodejs")
	url := startDev(t)
	p := system.Start(t, direct(exec.Command(node, "../../examples/http/stream.mjs", url)))
	output := func() string { return p.Stdout.String() + p.Stderr.String() }
	eventually(t, "kitchen 21.5\ncellar 12.0\n", output)
	fetch("POST", url+"/v1/topics/readings/messages?key=attic", "30")
	eventually(t, "cellar 12.0\nattic 30\n", output)
}

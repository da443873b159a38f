//go:build clients

package behavior

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// whoAmI are the arguments with which each interpreter prints the user that its client logs in as.
var whoAmI = map[string][]string{
	"python":     {"-c", `import millrace; print(millrace.Client().request("GET", "/v1/me"))`},
	"typescript": {"-e", `new (require('millrace-client').Client)().request('GET', '/v1/me').then(console.log)`},
}

// testPreparedEnvironment connects every client with the client.env of cluster prepare, and with a token's file. One
// standalone broker with the prepared certificate stands for the nodes.
func testPreparedEnvironment(t *testing.T, sdks []sdk) {
	binary, data, dir := system.Binary(t), t.TempDir(), filepath.Join(t.TempDir(), "prod")
	run := func(args ...string) string { return output(t, exec.Command(binary, args...)) }
	run("cluster", "prepare", dir, "127.0.0.1", "mq2", "mq3")
	run("user", "add", "admin", "--role", "admin", "--new-password", dir+"/client/admin-password", "--data-dir", data)
	run("user", "add", "shop", "--role", "admin", "--data-dir", data)
	token := strings.TrimSpace(run("user", "token", "shop", "--data-dir", data))
	require.NoError(t, os.WriteFile(dir+"/token", []byte("\uFEFF"+token+" \r\n"), 0o600))
	server := system.Serve(t, binary, "server", "--data-dir", data, "--auth", "on", "--listen", anyPort, "--api", anyPort, "--http", "off",
		"--tls.cert", dir+"/nodes/127.0.0.1/tls.crt", "--tls.key", dir+"/nodes/127.0.0.1/tls.key")
	prepared, err := os.ReadFile(dir + "/client/client.env")
	require.NoError(t, err)

	for _, c := range []struct {
		name, variable string
		user, refusal  string
	}{
		{"password", "MILLRACE_TOKEN=", "admin", ""},
		{"token file", "MILLRACE_TOKEN_FILE=" + dir + "/token", "shop", ""},
		{"missing token file", "MILLRACE_TOKEN_FILE=" + dir + "/missing", "", "no such file"},
		{"another authority", "MILLRACE_TLS_CA=" + dir + "/authority/peer-ca.crt", "", "certificate"},
	} {
		env := append(strings.Fields(string(prepared)), "MILLRACE_ADDR="+server.Client, "MILLRACE_URL=https://"+server.API, c.variable)
		for _, k := range sdks {
			t.Run(k.name+"/"+c.name, func(t *testing.T) {
				out, err := k.command(env, whoAmI[k.name]...).CombinedOutput()
				require.Equal(t, c.refusal != "", err != nil, "%s", out)
				require.Contains(t, strings.ToLower(string(out)), c.user+c.refusal)
			})
		}
		t.Run("go/"+c.name, func(t *testing.T) {
			for _, variable := range env {
				name, value, _ := strings.Cut(variable, "=")
				t.Setenv(name, value)
			}
			opened, err := client.Open(t.Context(), "", client.FromEnvironment())
			if c.refusal != "" {
				require.ErrorContains(t, err, c.refusal)
				return
			}
			require.NoError(t, err)
			defer opened.Close()
			_, err = opened.EnsureTopic(t.Context(), Topic)
			require.NoError(t, err)
		})
	}

	// MILLRACE_TLS_CA adds to the authorities that Node.js trusts.
	authority := dir + "/client/ca.crt"
	for name, trust := range map[string][]string{
		"extra authority":  {"NODE_EXTRA_CA_CERTS=" + authority},
		"system authority": {"NODE_USE_SYSTEM_CA=1", "SSL_CERT_FILE=" + authority},
	} {
		t.Run("typescript/"+name, func(t *testing.T) {
			k := sdks[slices.IndexFunc(sdks, func(k sdk) bool { return k.name == "typescript" })]
			env := append(trust, "MILLRACE_TLS_CA="+dir+"/authority/peer-ca.crt", "MILLRACE_URL=https://"+server.API, "MILLRACE_TOKEN="+token)
			require.Contains(t, output(t, k.command(env, whoAmI[k.name]...)), "shop")
		})
	}
}

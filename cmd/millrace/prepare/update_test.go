package prepare

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNewCertificatesKeepTheLifetime(t *testing.T) {
	s := newSite(t)
	expiry := func(days int) string { return "expire on " + s.now.AddDate(0, 0, days).Format("2006-01-02") }
	s.run("prepare", "a b c --expires 90d")
	s.now = s.now.Add(80 * day)
	require.Contains(t, s.run("issue", "--renew"), expiry(90))
	require.Contains(t, s.run("issue", "--node d --expires 1d"), expiry(1))
	require.Contains(t, s.run("issue", "--gateway g"), expiry(90))
	require.Contains(t, s.run("issue", "--renew --expires 30d"), expiry(30))
	require.Contains(t, s.run("issue", "--renew"), expiry(30))
}

func TestNewHostsAreAddedToTheEnvironmentFiles(t *testing.T) {
	s := newSite(t)
	s.run("prepare", "ac b c --gateway g")
	edited := strings.ReplaceAll(s.files()[backupEnvFile]+"AWS_REGION=eu\n", "\n", "\r\n")
	s.write(backupEnvFile, edited)
	s.run("issue", "--node d --node e:8000 --gateway h")

	files := s.files()
	const nodes = "ac:7654,b:7654,c:7654,d:7654,e:8000"
	require.Contains(t, files[clientEnvFile], "MILLRACE_ADDR="+nodes+"\n")
	require.Contains(t, files[clientEnvFile], "https://c:7680,https://d:7680,https://e:8026\n")
	require.Contains(t, files[backupEnvFile], "MILLRACE_ADDR="+nodes+"\r\n")
	require.Contains(t, files[backupEnvFile], "AWS_REGION=eu")
	require.Contains(t, files["gateways/g/gateway.env"], "--addr "+nodes+" ")
	require.Contains(t, files["gateways/g/gateway.env"], "--kafka-advertise g:9092 --kafka-gateways g:9092,h:9092 ")

	s.write(clientEnvFile, "MILLRACE_ADDR=lb:7654\n")
	require.Contains(t, s.run("issue", "--node f"), "could not add the new nodes to client/client.env")
}

func TestNewNamesAreAddedToTheNodes(t *testing.T) {
	s := newSite(t)
	s.run("prepare", "a b 10.0.0.3")
	s.write("nodes/b/millrace.conf", strings.Replace(s.files()["nodes/b/millrace.conf"], "api_hosts = b", `api_hosts="b, old"`, 1))
	require.Contains(t, s.run("issue", "--renew --name lb --name 10.0.0.9"), "restart one node at a time")
	for node, want := range map[string]string{"a": "a,lb", "b": "b, old,lb", "10.0.0.3": "lb"} {
		require.Equal(t, want, s.config(node).Text("listen.api_hosts"))
	}
}

func TestNewNamesKeepTheQuotesAndCommentOfTheLine(t *testing.T) {
	for before, after := range map[string]string{
		`'a, b'`:     `'a, b,lb'`,
		`“a” # mine`: `“a,lb” # mine`,
		`a ; mine`:   `a,lb ; mine`,
		`a // mine`:  `a,lb // mine`,
		`off`:        `lb`,
		``:           `lb`,
		`"" # none`:  `lb  # none`,
		`"a`:         `"a`,
	} {
		file := func(value string) string { return "auth = on\r\nlisten.api_hosts = " + value + "\r\n" }
		require.Equal(t, file(after), withAPIHosts(file(before), "lb"))
	}
}

func TestZones(t *testing.T) {
	s := newSite(t)
	s.run("prepare", "a b a:8000 --zone A=one,b=two --zone a:8000=three")
	code, out := s.try("issue", "--node d")
	require.NotZero(t, code)
	require.Contains(t, out, "other nodes have a zone")
	s.run("issue", "--node d --zone d=one")
	for node, want := range map[string]string{"a": "one", "b": "two", "a_8000": "three", "d": "one"} {
		require.Equal(t, want, s.config(node).Cluster.Zone)
	}
}

package prepare

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

// site is a prepared directory and a clock.
type site struct {
	t   *testing.T
	dir string
	now time.Time
}

func newSite(t *testing.T) *site {
	return &site{t, filepath.Join(t.TempDir(), "my cluster"), time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)}
}

func (s *site) try(verb, args string) (cli.ExitCode, string) {
	var out bytes.Buffer
	world := cli.World{Stdout: &out, Stderr: &out, Now: func() time.Time { return s.now }}
	code := cli.Run(s.t.Context(), []cli.Command{Prepare, Issue}, append([]string{"cluster", verb, s.dir}, strings.Fields(args)...), world)
	return code, out.String()
}

func (s *site) run(verb, args string) string {
	code, out := s.try(verb, args)
	require.Zero(s.t, code, out)
	return out
}

func (s *site) write(name, content string) {
	require.NoError(s.t, file{content: content, replaces: true}.save(filepath.Join(s.dir, name)))
}

// files also checks that only the owner has access.
func (s *site) files() map[string]string {
	files := map[string]string{}
	require.NoError(s.t, fs.WalkDir(os.DirFS(s.dir), ".", func(name string, entry fs.DirEntry, err error) error {
		require.NoError(s.t, err)
		info, err := entry.Info()
		require.NoError(s.t, err)
		require.Zero(s.t, info.Mode().Perm()&0o077, name)
		if entry.IsDir() {
			return nil
		}
		text, err := os.ReadFile(filepath.Join(s.dir, name))
		files[name] = string(text)
		return err
	}))
	return files
}

func (s *site) verify(base, authority, name string) error {
	files := s.files()
	pair, err := tls.X509KeyPair([]byte(files[base+".crt"]), []byte(files[base+".key"]))
	require.NoError(s.t, err)
	roots := x509.NewCertPool()
	require.True(s.t, roots.AppendCertsFromPEM([]byte(files[authority])))
	_, err = pair.Leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: name, CurrentTime: s.now})
	return err
}

func (s *site) config(node string) *config.Config {
	cfg, err := config.Load(config.Sources{Text: []byte(s.files()["nodes/"+node+"/millrace.conf"])})
	require.NoError(s.t, err)
	return cfg
}

func TestEachKeyHasOneHolderAndOneUse(t *testing.T) {
	s := newSite(t)
	s.run("prepare", "MQ1.example.com.,10.0.0.2 [2001:db8::3]:8654 --gateway gw --name lb")
	for dir, name := range map[string]string{"mq1.example.com": "mq1.example.com", "10.0.0.2": "10.0.0.2", "2001_db8__3": "2001:db8::3"} {
		cfg := s.config(dir)
		require.Equal(t, "mq1.example.com:7656,10.0.0.2:7656,[2001:db8::3]:8656", cfg.Cluster.Join)
		require.Contains(t, cfg.Cluster.Seeds(), cfg.Cluster.AdvertisePeer)
		require.True(t, config.Loopback(cfg.Listen.HTTP))

		dir = "nodes/" + dir
		require.NoError(t, s.verify(dir+"/tls", "client/ca.crt", name))
		require.NoError(t, s.verify(dir+"/tls", "gateways/gw/ca.crt", "lb"))
		require.NoError(t, s.verify(dir+"/peer", dir+"/peer-ca.crt", cfg.Cluster.TLSNames))
		require.Error(t, s.verify(dir+"/tls", dir+"/peer-ca.crt", ""))
		require.Error(t, s.verify("gateways/gw/tls", dir+"/peer-ca.crt", ""))
	}
	holders := map[string]string{}
	for name, content := range s.files() {
		if strings.Contains(content, "PRIVATE KEY") {
			require.Empty(t, holders[content], name)
			holders[content] = name
		}
	}
	require.Len(t, holders, 2+3*2+1)
	require.Contains(t, s.files()["client/client.env"], "MILLRACE_TLS_CA='"+s.dir+"/client/ca.crt'\n")
}

func TestBadInputWritesNothing(t *testing.T) {
	for args, want := range map[string]string{
		"a b":                             "at least 3 hosts",
		"a b A":                           "already one of the nodes",
		"a b a:7655":                      "two listeners",
		"a b ../c":                        "not a DNS name",
		"a b 0.0.0.0":                     "not a DNS name",
		"a b 10.0.0.256":                  "not a DNS name",
		"a b https://c":                   "not HOST",
		"a b c:65535":                     "not HOST",
		"a b c --expires 0":               "above 0",
		"a b c --expires 9000d":           "the authority expires",
		"a b c --data-dir /a#b":           "take letters",
		"a b c --zone a":                  "takes HOST=ZONE",
		"a b c --zone a=x#y":              "takes HOST=ZONE",
		"a b c --zone d=x":                "each new node once",
		"a b c --zone a=x,a=y":            "each new node once",
		"a b c --zone a=x,b=y":            "add --zone c:7654=ZONE",
		"a --kubernetes n/r":              "takes no hosts",
		"--kubernetes r":                  "takes a namespace",
		"--kubernetes n/r --open-metrics": "does not apply",
	} {
		s := newSite(t)
		code, out := s.try("prepare", args)
		require.NotZero(t, code, args)
		require.Contains(t, out, want)
		require.NoDirExists(t, s.dir)
	}
}

func TestNothingIsOverwritten(t *testing.T) {
	s := newSite(t)
	s.run("prepare", "a b c")
	s.write("nodes/e/tls.key", "the operator's")
	before := s.files()
	for _, command := range [][2]string{{"prepare", "x y z"}, {"issue", "--node a"}, {"issue", "--node d --node e --renew"}} {
		code, _ := s.try(command[0], command[1])
		require.NotZero(t, code, command)
		require.Equal(t, before, s.files())
	}
	s.run("issue", "--node d --gateway a")
	for _, updated := range []string{planFile, clientEnvFile, backupEnvFile} {
		delete(before, updated)
	}
	require.Subset(t, s.files(), before)
}

func TestRenewalReplacesOnlyItsOwnCertificates(t *testing.T) {
	s, company := newSite(t), newSite(t)
	s.run("prepare", "a b c")
	company.run("prepare", "a b c")
	s.write("nodes/b/tls.crt", company.files()["nodes/b/tls.crt"])
	s.write("authority/ca.key", "\ufeff"+strings.ReplaceAll(s.files()["authority/ca.key"], "\n", "\r\n"))
	require.NoError(t, os.RemoveAll(filepath.Join(s.dir, "nodes/c")))
	before := s.files()

	s.now = s.now.Add(defaultValidity + day)
	require.ErrorContains(t, s.verify("nodes/a/tls", "client/ca.crt", "a"), "expired")
	out := s.run("issue", "--renew --name lb")
	require.Contains(t, out, "nodes/b/tls.crt is from another authority")
	require.Contains(t, out, "nodes/c/peer.crt is missing")
	require.NoError(t, s.verify("nodes/a/tls", "client/ca.crt", "lb"))
	require.NoError(t, s.verify("nodes/b/peer", "nodes/a/peer-ca.crt", peerName))
	var changed []string
	for name, content := range s.files() {
		if content != before[name] {
			changed = append(changed, name)
		}
	}
	require.ElementsMatch(t, []string{planFile, "nodes/a/millrace.conf", "nodes/b/millrace.conf", "nodes/a/tls.crt", "nodes/a/peer.crt", "nodes/b/peer.crt"}, changed)
}

func TestRenewalOfAReleaseLeavesItsSecretAlone(t *testing.T) {
	s := newSite(t)
	s.run("prepare", "--kubernetes queues/shop --cluster-domain k8s.example")
	before := s.files()
	s.run("issue", "--renew")
	require.NotEqual(t, before["certificates.yaml"], s.files()["certificates.yaml"])
	require.Equal(t, before["secret.yaml"], s.files()["secret.yaml"])
	require.NoError(t, s.verify("tls/tls", "client/ca.crt", "shop-millrace-7.shop-millrace-nodes.queues.svc.k8s.example"))
}

func TestNewNodeFollowsAPlanOfVersion1(t *testing.T) {
	s := newSite(t)
	s.run("prepare", "mq1 mq2 mq3")
	plan, err := os.ReadFile("testdata/cluster1.json")
	require.NoError(t, err)
	s.write(planFile, string(plan))
	s.run("issue", "--node mq4")
	cfg := s.config("mq4")
	for key, want := range map[string]string{
		"cluster.join":      "mq1:7656,mq2:7656,mq3:8656,mq4:7656",
		"cluster.bootstrap": "off",
		"listen.api_hosts":  "mq4,mq.example.com",
		"listen.http":       ":7655",
		"storage.data_dir":  "/opt/data",
		"tls.key":           "/opt/etc/tls.key",
	} {
		require.Equal(t, want, cfg.Text(key))
	}
}

func TestIssuingAfterAMoveToAnotherAuthority(t *testing.T) {
	s, company := newSite(t), newSite(t)
	require.NotContains(t, s.run("prepare", "a b c"), "warning")
	company.run("prepare", "a b c")
	for name, content := range company.files() {
		if !strings.HasPrefix(name, "authority/") {
			s.write(name, content)
		}
	}
	require.Contains(t, s.run("issue", "--renew"), "No certificate was renewed")
	require.NotContains(t, s.run("issue", "--renew -o json"), `"expires"`)

	out := s.run("issue", "--node d --gateway g")
	require.Contains(t, out, "nodes/d/tls.crt is not trusted by client/ca.crt")
	require.Contains(t, out, "gateways/g/tls.crt is not trusted by client/ca.crt")
	require.Contains(t, out, "nodes/d/peer.crt is not trusted by nodes/a/peer-ca.crt")
	require.NoError(t, s.verify("nodes/a/tls", "gateways/g/ca.crt", "a"))
	require.NotContains(t, company.run("issue", "--node d --gateway g"), "warning")
}

func TestASyntaxErrorInThePlanNamesItsLine(t *testing.T) {
	s := newSite(t)
	for text, want := range map[string]string{"{\"nodes\": [\n{},\n]}": "cluster.json:3:", "": "cluster.json:1:", "{": "cluster.json:1:"} {
		s.write(planFile, text)
		code, out := s.try("issue", "--renew")
		require.NotZero(t, code)
		require.Contains(t, out, want)
	}
}

func TestIssuingSaysWhatToChangeOnTheExistingHosts(t *testing.T) {
	s := newSite(t)
	s.run("prepare", "a b c --gateway g")
	require.Contains(t, s.run("issue", "--renew --name lb"), "add the new names to listen.api_hosts")
	require.Contains(t, s.run("issue", "--gateway h"), "add the new gateways to --kafka-gateways")
	require.NotContains(t, s.run("issue", "--renew"), "warning")
}

func TestOnlyTheOriginalNodesMayFoundTheCluster(t *testing.T) {
	s := newSite(t)
	s.run("prepare", "a b c")
	s.run("issue", "--node d")
	for node, want := range map[string]string{"a": "on", "b": "on", "c": "on", "d": "off"} {
		require.Equal(t, want, s.config(node).Cluster.Bootstrap, node)
	}
}

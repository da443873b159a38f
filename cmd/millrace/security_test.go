package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

// writeSecret writes a file that only its owner reads.
func writeSecret(t *testing.T, name, text string) string {
	path := filepath.Join(t.TempDir(), name)
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// selfSigned writes a certificate that is its own authority, and its key.
func selfSigned(t *testing.T, name string) (cert, key string) {
	k, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &k.PublicKey, k)
	require.NoError(t, err)
	raw, err := x509.MarshalPKCS8PrivateKey(k)
	require.NoError(t, err)
	return writeSecret(t, "cert.pem", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))),
		writeSecret(t, "key.pem", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: raw})))
}

// The steps are those of docs/operations/security.md.
func TestFirstAdminIsCreatedOffline(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	password := writeSecret(t, "password", "s3cret\n")
	p := launch(t, nil, "server", "--data-dir", dir, "--listen", "127.0.0.1:0", "--auth", "on")
	require.Equal(t, cli.ExitConfig, p.wait(t))
	require.Contains(t, p.Stderr.String(), "millrace user add NAME --role admin --data-dir "+dir)

	got := runLine(commands, nil, "user", "add", "root", "--role", "admin", "--new-password", password, "--data-dir", dir)
	require.Equal(t, outcome{cli.ExitOK, "root  roles admin\n", ""}, got)
	cert, key := selfSigned(t, "broker")
	p = launchBroker(t, dir, "--auth", "on", "--tls.cert", cert, "--tls.key", key)
	got = p.ask("user", "ls", "--tls-ca", cert)
	require.Equal(t, cli.ExitRuntime, got.code)
	require.Contains(t, got.stderr, "give --user NAME and --password-file FILE, or --token-file FILE")
	root := []string{"--tls-ca", cert, "--user", "root", "--password-file", password}
	ask := func(who []string, args ...string) outcome { return p.ask(append(args, who...)...) }
	got = ask(root, "user", "add", "app")
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	require.Contains(t, got.stderr, "app has no password")
	got = ask(root, "user", "token", "app")
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	app := []string{"--tls-ca", cert, "--token-file", writeSecret(t, "token", got.stdout)}

	got = ask(app, "produce", "orders", "x")
	require.Equal(t, cli.ExitRuntime, got.code)
	require.Contains(t, got.stderr, "millrace acl add app write topic:orders")
	require.Equal(t, cli.ExitOK, ask(root, "acl", "add", "app", "create,write,read", "topic:ord*").code)
	got = ask(app, "produce", "orders", "x")
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	require.Equal(t, "x\n", ask(app, "consume", "orders", "--from", "start", "-n", "1").stdout)
	got = ask(root, "acl", "check", "app", "delete", "topic:orders")
	require.Equal(t, outcome{cli.ExitRuntime, "denied: no role or rule allows it\n", ""}, got)
	got = ask(root, "acl", "ls", "-o", "json")
	require.JSONEq(t, `{"effect":"allow","who":"app","rights":"read,write,create","resource":"topic:ord*"}`, got.stdout)
	require.Equal(t, cli.ExitNotFound, ask(root, "acl", "rm", "app", "topic:other").code)
	require.Equal(t, cli.ExitOK, ask(root, "acl", "rm", "app", "topic:ord*").code)
	require.Equal(t, cli.ExitRuntime, ask(app, "produce", "orders", "x").code)
	require.Equal(t, cli.ExitRuntime, ask(root, "user", "rm", "root", "--yes").code, "the last admin stays")

	got = runLine(commands, nil, "user", "ls", "--data-dir", dir)
	require.Equal(t, cli.ExitRuntime, got.code)
	require.Contains(t, got.stderr, "a broker is using it")
	p.Signal(t, syscall.SIGTERM)
	require.Equal(t, cli.ExitOK, p.wait(t), p.Stderr.String())
	require.NotContains(t, p.Stderr.String(), "s3cret")
	require.Contains(t, p.Stderr.String(), "audit")
	got = runLine(commands, nil, "user", "ls", "--data-dir", dir, "-o", "csv")
	require.Equal(t, 3, strings.Count(got.stdout, "\n"), got.stdout)
}

func TestExposedBrokerDoesNotStartUnsecured(t *testing.T) {
	t.Parallel()
	p := launch(t, nil, "server", "--data-dir", t.TempDir(), "--listen", "0.0.0.0:0")
	require.Equal(t, cli.ExitConfig, p.wait(t))
	require.Contains(t, p.Stderr.String(), "set auth = on, or listen.insecure = on")
	launchBrokerAt(t, "0.0.0.0:0", t.TempDir(), "--listen.insecure", "on")
}

func TestRequiredClientCertificateIsDiagnosed(t *testing.T) {
	t.Parallel()
	cert, key := selfSigned(t, "me")
	p := launchBroker(t, t.TempDir(), "--tls.cert", cert, "--tls.key", key, "--tls.client_ca", cert)
	require.Contains(t, p.ask("topics", "ls").stderr, "A broker with TLS")
	require.Contains(t, p.ask("topics", "ls", "--tls-ca", cert).stderr, "give --tls-cert FILE and --tls-key FILE")
	got := p.ask("topics", "ls", "--tls-ca", cert, "--tls-cert", cert, "--tls-key", key)
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
}

func TestUnknownAndRevokedCertificatesAreDiagnosed(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	require.Equal(t, cli.ExitOK, runLine(commands, nil, "user", "add", "root", "--role", "admin", "--new-password", writeSecret(t, "password", "s3cret"), "--data-dir", dir).code)
	rootCert, rootKey := selfSigned(t, "root")
	appCert, appKey := selfSigned(t, "app")
	var trusted []byte
	for _, name := range []string{rootCert, appCert} {
		text, err := os.ReadFile(name)
		require.NoError(t, err)
		trusted = append(trusted, text...)
	}
	p := launchBroker(t, dir, "--auth", "on", "--tls.cert", rootCert, "--tls.key", rootKey, "--tls.client_ca", writeSecret(t, "ca", string(trusted)))
	asRoot := func(args ...string) {
		got := p.ask(append(args, "--tls-ca", rootCert, "--tls-cert", rootCert, "--tls-key", rootKey)...)
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
	}
	consume := []string{"consume", "orders", "--from", "start", "--follow", "--tls-ca", rootCert, "--tls-cert", appCert, "--tls-key", appKey}
	require.Contains(t, p.ask(consume...).stderr, `the client certificate "CN=app" maps to the user "app", who does not exist`)

	asRoot("user", "add", "app", "--role", "consumer")
	asRoot("produce", "orders", "first")
	follower := launch(t, nil, append(consume, "--addr", p.ports.Client)...)
	require.Eventually(t, func() bool { return strings.Contains(follower.Stdout.String(), "first") }, time.Minute, 10*time.Millisecond)
	asRoot("acl", "revoke", appCert)
	require.Eventually(t, func() bool { return strings.Contains(follower.Stderr.String(), "may be revoked") }, time.Minute, 10*time.Millisecond)
}

func TestACLsAreImportedIntoANewDirectory(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	acls := writeSecret(t, "acls", "Current ACLs for resource `ResourcePattern(resourceType=TOPIC, name=orders, patternType=LITERAL)`:\n"+
		"\t(principal=User:shop, host=*, operation=WRITE, permissionType=ALLOW)\n")
	got := runLine(commands, nil, "acl", "import", acls, "--data-dir", dir)
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	require.Contains(t, runLine(commands, nil, "acl", "ls", "--data-dir", dir).stdout, "topic:orders")
}

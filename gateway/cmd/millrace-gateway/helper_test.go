package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

const (
	anyPort  = "127.0.0.1:0"
	password = "the password of admin"
)

func launch(t testing.TB, binary string, args ...string) *system.Server {
	return system.StartServer(t, exec.Command(binary, args...))
}

func startGateway(t testing.TB, args ...string) *system.Server {
	return system.Serve(t, system.Gateway(t), append(args, "--kafka", anyPort)...)
}

// startBroker runs a broker that has the user admin, who counts only with --auth on.
func startBroker(t *testing.T, flags ...string) *system.Server {
	dir := t.TempDir()
	millrace(t, "user", "add", "admin", "--role", "admin", "--new-password", writeFile(t, password), "--data-dir", dir)
	return system.Serve(t, system.Binary(t), append([]string{"server", "--data-dir", dir}, system.WithDefaults(flags, "--listen", anyPort, "--http", "off")...)...)
}

// millrace returns the output of a command that must succeed.
func millrace(t *testing.T, args ...string) string {
	t.Helper()
	p := system.Start(t, exec.Command(system.Binary(t), args...))
	require.Zero(t, p.Wait(t), "%s: %s", args, &p.Stderr)
	return strings.TrimSpace(p.Stdout.String())
}

func writeFile(t *testing.T, text string) string {
	name := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
	return name
}

// certificate returns the files of a self-signed certificate for 127.0.0.1.
func certificate(t *testing.T, commonName string) (cert, key string) {
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{Subject: pkix.Name{CommonName: commonName}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, DNSNames: []string{"127.0.0.1"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true}
	der, err := x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
	require.NoError(t, err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(private)
	require.NoError(t, err)
	file := func(kind string, der []byte) string {
		return writeFile(t, string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})))
	}
	return file("CERTIFICATE", der), file("PRIVATE KEY", keyDER)
}

func get(t *testing.T, addr, path string) (status int, body string) {
	response, err := http.Get("http://" + addr + path)
	require.NoError(t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	return response.StatusCode, string(text)
}

package main

import (
	"crypto/tls"
	"log/slog"
	"net"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/cluster/peer"
	"github.com/millrace-mq/millrace/internal/testenv"
)

const oldSecret, newSecret = "the old shared secret", "the new shared secret"

func rewrite(t *testing.T, file string, parts ...string) {
	var text []byte
	for _, part := range parts {
		text = append(text, part...)
	}
	require.NoError(t, os.WriteFile(file, text, 0o600))
}

func contentOf(t *testing.T, file string) string {
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	return string(text)
}

func memberCredentials(t *testing.T, edit func(*config.Config)) *credentials {
	cfg := config.Default()
	cfg.Listen.Peer = "127.0.0.1:0"
	edit(cfg)
	c, err := openCredentials(cfg, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	return c
}

func TestSecretsFollowTheirFiles(t *testing.T) {
	first, second := writeSecret(t, "first", oldSecret+"\n"), writeSecret(t, "second", "\n")
	testenv.Run(t, func(t *testing.T) {
		c := memberCredentials(t, func(cfg *config.Config) { cfg.Cluster.SecretFile, cfg.Cluster.SecondSecretFile = first, second })
		require.Empty(t, c.secrets().Second)
		rewrite(t, second, " ", newSecret, "\r\n")
		rewrite(t, first) // as an editor leaves it for a moment
		testenv.Sleep(rereadEvery)
		require.Equal(t, peer.Secrets{First: []byte(oldSecret), Second: []byte(newSecret)}, c.secrets())
	})
}

func TestPeerAuthoritiesFollowTheirFile(t *testing.T) {
	var nodes [2]*credentials
	var certs [2]string
	for i, name := range []string{"a", "b"} {
		cert, key := selfSigned(t, name)
		certs[i] = contentOf(t, cert)
		nodes[i] = memberCredentials(t, func(cfg *config.Config) {
			cfg.Security.Cert, cfg.Security.Key, cfg.Cluster.TLSCA = cert, key, writeSecret(t, "ca", certs[i])
		})
	}
	dialer, acceptor := nodes[0].peerTLS(), nodes[1].peerTLS()
	handshake := func() error {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		defer l.Close()
		go func() {
			if nc, err := tls.Dial("tcp", l.Addr().String(), dialer); err == nil {
				nc.Close()
			}
		}()
		nc, err := l.Accept()
		require.NoError(t, err)
		defer nc.Close()
		return tls.Server(nc, acceptor).Handshake()
	}
	require.Error(t, handshake())
	for _, c := range nodes {
		rewrite(t, c.config.Cluster.TLSCA, certs[:]...)
		_, err := c.reload(c.config)
		require.NoError(t, err)
	}
	require.NoError(t, handshake())

	rewrite(t, nodes[1].config.Cluster.TLSCA, certs[1], certs[0][:200])
	nodes[1].readAt = time.Time{}
	require.NoError(t, handshake(), "a damaged file is not applied")
}

func TestReloadNamesChangedFiles(t *testing.T) {
	t.Parallel()
	cert, key := selfSigned(t, "broker")
	authority, dir := contentOf(t, cert), t.TempDir()
	ca, password := writeSecret(t, "ca", authority), writeSecret(t, "password", "one")
	first, second := writeSecret(t, "first", oldSecret), writeSecret(t, "second", "")
	require.Equal(t, cli.ExitOK, runLine(commands, nil, "cluster", "init", "--data-dir", dir).code)
	p := launchBroker(t, dir, "--peer", "127.0.0.1:0", "--tls.cert", cert, "--tls.key", key, "--cluster.tls_ca", ca,
		"--cluster.secret_file", first, "--cluster.second_secret_file", second, "--cluster.admin_password_file", password)
	reload := func(code cli.ExitCode, want ...string) {
		t.Helper()
		got := p.ask("reload", "--tls-ca", cert)
		require.Equal(t, code, got.code, got.stderr)
		for _, pattern := range want {
			require.Regexp(t, pattern, got.stdout+got.stderr)
		}
	}
	reload(cli.ExitOK, "nothing changed")
	rewrite(t, ca, "no certificate")
	rewrite(t, second, "short")
	reload(cli.ExitConfig, "cluster.tls_ca.*no certificate", "cluster.second_secret_file.*has 5 bytes")
	rewrite(t, ca, authority, authority[:200])
	rewrite(t, second, newSecret)
	reload(cli.ExitConfig, "cluster.tls_ca.*1 of the file's certificates")
	rewrite(t, ca, authority, authority)
	reload(cli.ExitOK, `now +cluster.tls_ca .*new content`, `now +cluster.second_secret_file .*new content`)
	reload(cli.ExitOK, "nothing changed")
	rewrite(t, password, "two")
	reload(cli.ExitOK, "cluster.admin_password_file .*user passwd")
}

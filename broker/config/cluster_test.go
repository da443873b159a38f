package config

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestClusterKeysAreCheckedTogether(t *testing.T) {
	for want, flags := range map[string]map[string]string{
		"set cluster.secret_file or cluster.tls_ca": {"peer": "10.0.0.1:7656"},
		"any local process could act as a node":     {"peer": "127.0.0.1:7656", "auth": "on"},
		"the same address as listen.client":         {"peer": "127.0.0.1:7654"},
		`"b" is not a host:port`:                    {"join": "a:7656, b"},
		"needs a host and a port":                   {"cluster.advertise_peer": ":7656"},
		"cluster.join must list all nodes":          {"cluster.bootstrap": "on", "join": "a:7656"},
		"tls.cert is off":                           {"cluster.tls_ca": "ca.pem"},
	} {
		_, err := Load(Sources{Flags: flags})
		require.ErrorContains(t, err, want)
	}
	c, err := Load(Sources{Flags: map[string]string{"peer": ":7656", "cluster.secret_file": "secret", "join": "a:7656, b:7656"}})
	require.NoError(t, err)
	require.Equal(t, []string{"a:7656", "b:7656"}, c.Cluster.Seeds())
}

func TestTLSForClientsAloneMustBeChosen(t *testing.T) {
	load := func(more string) error {
		_, err := Load(Sources{Text: []byte("tls.cert = c\ntls.key = k\ncluster.secret_file = s\n" + more)})
		return err
	}
	require.ErrorContains(t, load("listen.peer = :7656"), "between nodes in clear text")
	require.NoError(t, load("listen.peer = :7656\ncluster.tls_ca = off"))
	require.NoError(t, load("listen.peer = :7656\ncluster.tls_ca = ca\ncluster.tls_names = node"))
	require.NoError(t, load("listen.peer = 127.0.0.1:7656"))
	require.NoError(t, load(""))
}

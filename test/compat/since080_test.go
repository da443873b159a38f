package compat

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	brokerserver "github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// storedSegments returns the segments in the manifest of a topic's first partition.
func storedSegments(t *testing.T, data, topic string) []manifest.Segment {
	t.Helper()
	names := glob(t, data, "topics", topic+".*", "0", manifest.Name)
	require.Len(t, names, 1, topic)
	content, err := os.ReadFile(names[0])
	require.NoError(t, err)
	body, _, err := sealed.Decode(names[0], content, manifest.Kind, manifest.Version)
	require.NoError(t, err)
	var m manifest.Manifest
	require.NoError(t, m.Decode(body))
	return m.Segments
}

// requireRewindClientFiles checks that a data directory has the forms that a round of rewindclient is meant to leave.
func requireRewindClientFiles(t *testing.T, data, round string) {
	const sealedAfter = 2 // messages, so only a merged segment covers more offsets
	isMerged := func(s manifest.Segment) bool { return s.Gaps && s.EndOffset-s.Base > sealedAfter }
	require.True(t, slices.ContainsFunc(storedSegments(t, data, "stock-"+round), isMerged), "%s has no merged segment", data)

	isPruned := func(s manifest.Segment) bool { return s.Gaps && s.Removals > 0 && !s.WhatWasRemoved().Messages }
	require.True(t, slices.ContainsFunc(storedSegments(t, data, "scans-"+round), isPruned), "%s has no pruned segment", data)

	var begins []bool
	for _, f := range storedFramesOf(t, data, "views-"+round+".*") {
		if f.Opcode() == protocol.ControlRewind {
			var r protocol.RewindRecord
			require.NoError(t, r.Decode(f.Body()))
			begins = append(begins, r.Begins)
		}
	}
	require.Equal(t, []bool{false, true, false}, begins, "one replay has begun, and the other is only requested")
}

// startWithCertificates starts a node on a data directory. It trusts the authority in the unpacked fixture dir.
func startWithCertificates(t *testing.T, dir, data string, standalone bool) (*clustertest.Cluster, *clustertest.Node) {
	own := filepath.Join(dir, "server.pem")
	certificate, err := guard.OpenCertificate(own, own, filepath.Join(dir, "ca.crt"), nil)
	require.NoError(t, err)
	c := clustertest.New(t, clustertest.Options{Standalone: standalone, Server: func(o *brokerserver.Options) {
		o.Auth = true
		o.TLS = certificate.Config()
	}})
	n := c.NewNodeWith(data)
	n.Start()
	return c, n
}

// presenting returns the option of a client with a certificate of the unpacked fixture dir.
func presenting(t *testing.T, dir, name string) client.Option {
	file := filepath.Join(dir, name+".pem")
	pair, err := tls.LoadX509KeyPair(file, file)
	require.NoError(t, err)
	authorities := x509.NewCertPool()
	require.True(t, authorities.AppendCertsFromPEM([]byte(firstLine(t, dir, "ca.crt"))))
	return client.TLS(&tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: authorities, ServerName: "localhost"})
}

// requireRevocations checks what revoked_round in make-data.sh stored.
func requireRevocations(t *testing.T, dir, data string, standalone bool) {
	c, n := startWithCertificates(t, dir, data, standalone)
	logIn := func(name string) error {
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		cl, err := client.Open(ctx, n.Addr, client.Dialer(c.Dial), presenting(t, dir, name))
		if err != nil {
			return err
		}
		return cl.Close()
	}
	for _, round := range storedRounds {
		require.NoError(t, logIn("renewed-"+round))
		require.ErrorContains(t, logIn("stolen-"+round), "bad certificate", "by its fingerprint")
		require.ErrorContains(t, logIn("retired-"+round), "bad certificate", "by its name")
	}

	// TLS gives no reason, so show that the rules were the cause.
	operator := n.Client(presenting(t, dir, "server"), admin)
	var rules []access.Rule
	for rule, err := range operator.Rules(t.Context()) {
		require.NoError(t, err)
		rules = append(rules, rule)
	}
	for _, rule := range rules {
		require.NoError(t, operator.DeleteRule(t.Context(), rule))
	}
	for _, round := range storedRounds {
		require.NoError(t, logIn("stolen-"+round))
		require.NoError(t, logIn("retired-"+round))
	}
}

func TestCertificatesThatTheReleaseRevokedStayRevoked(t *testing.T) {
	t.Run("broker", func(t *testing.T) {
		eachArchiveWithRelease(t, "0.8.0", "revoked", func(t *testing.T, r Release, dir string) {
			data := filepath.Join(dir, "data")
			requireSound(t, data, formatsOf(r).node)
			requireRevocations(t, dir, data, true)
		})
	})
	t.Run("member", func(t *testing.T) {
		eachArchive(t, "0.8.0", "revoked", func(t *testing.T, dir string) {
			requireRevocations(t, dir, filepath.Join(dir, "member"), false)
		})
	})
	t.Run("backup", func(t *testing.T) {
		eachArchive(t, "0.8.0", "revoked", func(t *testing.T, dir string) {
			requireRevocations(t, dir, restore(t, filepath.Join(dir, "member.tar")), true)
		})
	})
}

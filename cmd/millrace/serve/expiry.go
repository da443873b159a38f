package serve

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/storage/vfs"
)

var discardLog = slog.New(slog.DiscardHandler)

// sources returns the node's certificates, for the warnings about their expiry. If nodes and clients see the same
// certificate, it is listed once.
func (c *credentials) sources(cfg *config.Config) (list []certs.ExpirySource) {
	peersSeeListener := c.peerCertificate != nil && cfg.Cluster.TLSCert == "off"
	if c.peerCertificate != nil {
		source := certs.Served(peerCertificateKey(cfg), c.peerCertificate.Config(), cfg.Cluster.TLSCA)
		source.Outdated = c.peerCertificate.Outdated
		if peersSeeListener {
			source.Outdated = c.certificate.Outdated // the same files, and tls.client_ca
			source.Advertised = AdvertisedToClients(cfg)
		}
		list = append(list, source)
	}
	if c.certificate != nil && !peersSeeListener {
		source := certs.Served("tls.cert", c.certificate.Config(), "")
		source.Outdated = c.certificate.Outdated
		source.Advertised = AdvertisedToClients(cfg)
		list = append(list, source)
	}
	if cfg.Security.ClientCA != "off" {
		list = append(list, certs.Bundle("tls.client_ca", cfg.Security.ClientCA))
	}
	if cfg.Listen.Peer != "off" {
		list = append(list, certs.Reloaded(keySecret+", "+keySecondSecret+", "+keyPeerCA, c.peerFilesOutdated))
	}
	return list
}

// AdvertisedToClients returns an address with the host to which a cluster sends this node's clients, so that the node's
// certificate can be checked against that name. It is computed without a listener, so the port may be 0. It returns ""
// for a standalone broker.
func AdvertisedToClients(cfg *config.Config) string {
	host, _, err := net.SplitHostPort(cfg.Listen.Client)
	if err != nil || cfg.Listen.Peer == "off" {
		return ""
	}
	ip := net.ParseIP(host)
	if ip == nil {
		ip = net.IPv4zero
	}
	return advertised(cfg.Cluster.AdvertiseClient, cfg.Listen.Client, &net.TCPAddr{IP: ip})
}

// expiry returns the tracker that warns about this node's credentials before they expire.
func (r *running) expiry() *certs.ExpiryTracker { return r.node.Server.Monitor().Credentials() }

func (r *running) certificates() []certs.ExpirySource { return r.files.sources(r.config.Load()) }

// watchExpiry starts warning in the background about certificates that expire soon: those of the node, and of its
// gateway unless that is nil. It goes on until stop is called.
func (r *running) watchExpiry(gateway Gateway, log *slog.Logger) (stop func()) {
	sources := r.certificates
	if gateway != nil {
		sources = func() []certs.ExpirySource { return append(r.certificates(), gateway.Certificates()...) }
	}
	r.expiry().Read(sources())
	ctx, stop := context.WithCancel(context.Background())
	go r.expiry().Watch(ctx, sources, log)
	return stop
}

// readAsAtStart reads the certificates and secrets from disk as a new process would, without logging or changing
// anything, for --check-config and /restartz. It also returns the certificates whose expiry should be checked,
// including those of gateway unless that is nil.
func readAsAtStart(cfg *config.Config, gateway Gateway) (*credentials, []certs.ExpirySource, error) {
	files, err := openCredentials(cfg, discardLog)
	if err != nil {
		return nil, nil, err
	}
	sources := files.sources(cfg)
	if gateway == nil {
		return files, sources, nil
	}
	more, err := gateway.CheckFiles(cfg)
	return files, append(sources, more...), err
}

// checkConfig completes --check-config for a configuration that has loaded. An expired certificate fails the check but
// not a start: the clock may be wrong after booting, and a running node loads the renewed file by itself.
func checkConfig(c *cli.Call, cfg *config.Config, gateway Gateway) error {
	PrintWarnings(c, cfg)
	_, sources, err := readAsAtStart(cfg, gateway)
	if err != nil {
		return cli.WithCode(cli.ExitConfig, err)
	}
	users, err := storedUsers(cfg)
	if err != nil {
		c.Notice("warning: the expiry of tokens was not checked: %v", err)
	}
	status := certs.CheckExpiry(sources, users)
	for _, text := range status.Notices(true) {
		c.Notice("warning: %s", text)
	}
	if len(status.Invalid) > 0 {
		return cli.WithCode(cli.ExitConfig, errors.New(strings.Join(status.Invalid, "\n")))
	}
	return c.Object(map[string]bool{"ok": true}, func(w io.Writer) { fmt.Fprintln(w, "the configuration is valid") })
}

// storedUsers reads the users of a data directory without locking or changing it, so that --check-config can warn about
// tokens that expire soon. It returns nil if authentication is off or no users are stored.
func storedUsers(cfg *config.Config) (table func() *auth.Table, err error) {
	if !cfg.Security.AuthOn() || cfg.Storage.InMemory > 0 {
		return nil, nil
	}
	if _, err := os.Stat(filepath.Join(cfg.Storage.DataDir, guard.File)); errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	disk, err := vfs.OS(cfg.Storage.DataDir)
	if err != nil {
		return nil, err
	}
	g, err := guard.Open(disk, func() int64 { return time.Now().UnixNano() }, discardLog)
	if err := errors.Join(err, disk.Close()); err != nil {
		return nil, err
	}
	return g.Table, nil
}

package serve

import (
	"bytes"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/textfile"
)

// The keys that name files.
const (
	keySecret        = "cluster.secret_file"
	keySecondSecret  = "cluster.second_secret_file"
	keyPeerCA        = "cluster.tls_ca"
	keyPeerCert      = "cluster.tls_cert"
	keyAdminPassword = "cluster.admin_password_file"
)

var (
	certificateKeys = []string{"tls.cert", "tls.client_ca", keyPeerCA, keyPeerCert}
	fileKeys        = slices.Concat(certificateKeys, []string{"tls.key", "cluster.tls_key", keySecret, keySecondSecret, keyAdminPassword})
)

// minSecret is the shortest shared secret, in bytes.
const minSecret = 16

// rereadEvery bounds how often handshakes read the files of peerCredentials.
const rereadEvery = time.Second

// peerCredentials authenticate other nodes.
type peerCredentials struct {
	secrets peer.Secrets
	trust   peer.Trust
}

// read loads the shared secrets and the trusted authorities from their files. A credential whose file is invalid keeps
// its old value, and is returned as a problem.
func (p *peerCredentials) read(cfg *config.Config) (problems config.Problems) {
	// applies reports whether a key's file was read without error, and otherwise records the problem.
	applies := func(key string, err error) bool {
		if err != nil {
			problems = append(problems, problemOf(cfg, key, err))
		}
		return err == nil
	}
	if secret, err := readSecret(cfg.Cluster.SecretFile, false); applies(keySecret, err) {
		p.secrets.First = secret
	}
	if secret, err := readSecret(cfg.Cluster.SecondSecretFile, true); applies(keySecondSecret, err) {
		p.secrets.Second = secret
	}
	if cfg.Listen.Peer == "off" {
		return problems
	}
	pool, err := readAuthorities(cfg.Cluster.TLSCA)
	if err == nil && p.trust.Authorities != nil { // on a reload, a damaged file must not drop an authority
		err = checkCertificates(cfg.Cluster.TLSCA)
	}
	if applies(keyPeerCA, err) {
		p.trust = peer.Trust{Authorities: pool, Names: peerNames(cfg)}
	}
	return problems
}

func problemOf(cfg *config.Config, key string, err error) config.Problem {
	return config.Problem{Origin: cfg.Origin(key), Key: key, Value: cfg.Text(key), Message: err.Error()}
}

// readSecret returns the cluster's shared secret in a file, without surrounding white space, or nil if the setting is
// "off". A secret shorter than minSecret is an error. mayBeEmpty accepts an empty file, for the optional second secret.
func readSecret(file string, mayBeEmpty bool) ([]byte, error) {
	if file == "off" {
		return nil, nil
	}
	text, err := readConfigFile(file)
	if err != nil {
		return nil, err
	}
	secret := bytes.TrimSpace(text)
	if len(secret) < minSecret && (len(secret) > 0 || !mayBeEmpty) {
		return nil, fmt.Errorf("the secret has %d bytes, at least %d are required; make one with: head -c 32 /dev/urandom | base64", len(secret), minSecret)
	}
	return secret, nil
}

// readAuthorities returns the certificates of a file, or nil if the file is off.
func readAuthorities(file string) (*x509.CertPool, error) {
	if file == "off" {
		return nil, nil
	}
	text, err := textfile.ReadPEM(file)
	if err != nil {
		return nil, err
	}
	authorities := x509.NewCertPool()
	if !authorities.AppendCertsFromPEM(text) {
		return nil, errors.New("the file has no certificate")
	}
	return authorities, nil
}

// checkCertificates reports damaged certificates in a file. Packages tls and x509 skip them silently.
func checkCertificates(file string) error {
	text, err := textfile.ReadPEM(file)
	if err != nil {
		return err
	}
	damaged := bytes.Count(text, []byte("-----BEGIN CERTIFICATE-----"))
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if _, err := x509.ParseCertificate(block.Bytes); err == nil && block.Type == "CERTIFICATE" {
			damaged--
		}
	}
	if damaged > 0 {
		return fmt.Errorf("%d of the file's certificates cannot be read", damaged)
	}
	return nil
}

// credentials are the files with which a process authenticates itself and its peers. A handshake reloads changed files,
// and keeps the last valid content of one that has become invalid.
//
// Ownership: safe for concurrent use.
type credentials struct {
	log             *slog.Logger
	certificate     *guard.Certificate // for clients; nil without TLS
	peerCertificate *guard.Certificate // for other nodes; nil without TLS between them

	mu      sync.Mutex
	config  *config.Config // names the files
	peer    peerCredentials
	readAt  time.Time
	failure string                       // the last problems that were logged
	digests map[string][sha256.Size]byte // by key: the content at the start, or at the last reload that applied it
}

// openCredentials reads the certificates and secrets that cfg names. A problem with any of them is a configuration
// error.
func openCredentials(cfg *config.Config, log *slog.Logger) (c *credentials, err error) {
	c = &credentials{log: log, config: cfg, digests: digestFiles(cfg)}
	failed := func(err error) { log.Error("cannot reload the certificate; keeping the old one", "error", err) }
	if cfg.Security.TLSOn() {
		c.certificate, err = openCertificate(cfg, failed)
		if err != nil {
			return nil, cli.WithCode(cli.ExitConfig, err)
		}
	}
	if problems := c.peer.read(cfg); len(problems) > 0 {
		return nil, cli.WithCode(cli.ExitConfig, problems)
	}
	if c.peer.trust.Authorities != nil {
		if c.peerCertificate, err = openPeerCertificate(cfg, failed); err != nil {
			return nil, cli.WithCode(cli.ExitConfig, err)
		}
	}
	return c, nil
}

// digestFiles hashes the certificates, keys and secrets that cfg names, by configuration key, so that a reload can tell
// which files have new content. Files that cannot be read are left out.
func digestFiles(cfg *config.Config) map[string][sha256.Size]byte {
	digests := map[string][sha256.Size]byte{}
	for _, key := range fileKeys {
		if file := cfg.Text(key); file != "off" && isRegular(file) { // reading a pipe would use it up
			if content, err := readConfigFile(file); err == nil {
				digests[key] = sha256.Sum256(content)
			}
		}
	}
	return digests
}

func isRegular(file string) bool {
	info, err := os.Stat(file)
	return err == nil && info.Mode().IsRegular()
}

// current returns the peer credentials for a handshake, after reading their files again at most every rereadEvery. Each
// new problem is logged once.
func (c *credentials) current() peerCredentials {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.readAt) >= rereadEvery {
		c.readAt = time.Now()
		var failure string
		if problems := c.peer.read(c.config); len(problems) > 0 {
			if failure = problems.Error(); failure != c.failure {
				c.log.Error("cannot reload a file; keeping its old content", "error", problems)
			}
		}
		c.failure = failure
	}
	return c.peer
}

// peerFilesOutdated reports whether the secrets or the authorities for other nodes cannot be read again.
func (c *credentials) peerFilesOutdated() bool {
	c.mu.Lock()
	cfg := c.config
	c.mu.Unlock()
	for _, key := range []string{keySecret, keySecondSecret, keyPeerCA} {
		if info, err := os.Stat(cfg.Text(key)); err == nil && info.Mode()&os.ModeNamedPipe != 0 {
			return false // it could be read only once
		}
	}
	c.current()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.failure != ""
}

func (c *credentials) secrets() peer.Secrets { return c.current().secrets }

// reload reads and applies the certificates and secrets that cfg names. It returns a change for each file that has new
// content under the same name, which a comparison of the configurations would miss. A new admin password is reported
// but has no effect, since only founding a cluster uses it; its old digest is kept, so that every reload says so.
//
// Errors: config.Problems with every file that cannot be applied. Nothing is changed then.
func (c *credentials) reload(cfg *config.Config) (changes []config.Change, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var next peerCredentials
	problems, digests := next.read(cfg), digestFiles(cfg)
	problems = append(problems, checkPeerCertificate(cfg, next.trust)...)
	if cfg.Cluster.TLSCA != "off" && cfg.Cluster.TLSNames == "off" {
		problems = append(problems, problemOf(cfg, "cluster.tls_names", errors.New("cluster.tls_ca is still in use, so this change needs a restart")))
	}
	// Find the files that have new content under the same name.
	for _, key := range fileKeys {
		digest, readable := digests[key]
		file := cfg.Text(key)
		// A new file name is already among the configuration's changes.
		if !readable || digest == c.digests[key] || file != c.config.Text(key) {
			continue
		}
		change := config.Change{Key: key, Old: file, New: file + " (new content)", Origin: cfg.Origin(key), Reloadable: true}
		if key == keyAdminPassword {
			change.New, change.Reloadable = file+" (new content, which only founding a cluster uses; see millrace user passwd)", false
			digests[key] = c.digests[key]
		}
		changes = append(changes, change)
		if slices.Contains(certificateKeys, key) {
			if err := checkCertificates(file); err != nil {
				problems = append(problems, problemOf(cfg, key, err))
			}
		}
	}
	// If everything is valid, load the certificates and keep the new state.
	if len(problems) == 0 && c.certificate != nil {
		if err := c.certificate.Reload(); err != nil {
			problems = append(problems, problemOf(cfg, "tls.cert", err))
		}
	}
	if len(problems) == 0 && c.peerCertificate != nil {
		if err := c.peerCertificate.Reload(); err != nil {
			problems = append(problems, problemOf(cfg, keyPeerCert, err))
		}
	}
	if len(problems) > 0 {
		return nil, problems
	}
	c.config, c.peer, c.digests, c.failure = cfg, next, digests, ""
	return changes, nil
}

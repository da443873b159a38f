package guard

import (
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/textfile"
)

// Certificate is the listener's certificate, read again when its files change.
//
// Ownership: safe for concurrent use.
type Certificate struct {
	// immutable
	cert, key string
	failed    func(error) // a reload failed, the old one stays in force

	mu        sync.Mutex
	config    *tls.Config // guarded by mu, as are the following
	pair      []tls.Certificate
	stamp     string // of the files from which pair was read
	clients   authorities
	checkedAt time.Time
	failure   string // of the last check; empty if the files were valid
}

// checkEvery limits how often the files are checked for changes.
const checkEvery = time.Second

// maxPEM bounds a file of a certificate or key, bytes.
const maxPEM = 1 << 20

// OpenCertificate reads a certificate and its key, PEM; with clientCA clients must show a certificate that one of its
// authorities signed.
//
// Errors: those of the files, with their names.
func OpenCertificate(cert, key, clientCA string, failed func(error)) (*Certificate, error) {
	c := &Certificate{cert: cert, key: key, clients: authorities{file: clientCA}, failed: failed}
	if err := c.Reload(); err != nil {
		return nil, err
	}
	return c, nil
}

// Config returns a listener's configuration, in which each handshake uses the current certificate.
func (c *Certificate) Config() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS13, GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return c.current(time.Now()), nil }}
}

// Reload reads the files now, even if they have not changed.
//
// Errors: those of OpenCertificate; the old certificate is kept.
func (c *Certificate) Reload() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	pair, stamp, err := c.readPair()
	if err == nil && c.clients.file != "" {
		err = c.clients.read(time.Now(), true)
	}
	if err == nil {
		c.pair, c.stamp = pair, stamp
		c.publish()
		c.failure = ""
	}
	return err
}

// Outdated reports whether the files have changed and cannot be loaded, so that their previous content is in use. It
// checks them as a handshake does.
func (c *Certificate) Outdated() bool {
	c.current(time.Now())
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.failure != ""
}

// current returns the configuration for a handshake, after checking the files for changes at most once a second. If
// they cannot be read, the old content stays in force, and each new error is reported once.
func (c *Certificate) current(now time.Time) *tls.Config {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now.Sub(c.checkedAt) < checkEvery {
		return c.config
	}
	c.checkedAt = now
	err := c.refreshPair()
	if c.clients.file != "" { // a broken key must not keep an authority trusted
		err = errors.Join(err, c.clients.read(now, false))
	}
	c.publish()
	if err == nil {
		c.failure = ""
	} else if err.Error() != c.failure {
		c.failure = err.Error()
		if c.failed != nil {
			c.failed(err)
		}
	}
	return c.config
}

// refreshPair reads the certificate and its key if their files have changed; mu is held.
func (c *Certificate) refreshPair() error {
	if stamp, err := stampOf(c.cert, c.key); err != nil || stamp == c.stamp {
		return err
	}
	pair, stamp, err := c.readPair()
	if err == nil {
		c.pair, c.stamp = pair, stamp
	}
	return err
}

// readPair reads the certificate and its key. stamp identifies the version of the files. It is taken first, so that a
// change during the read is noticed at the next check.
func (c *Certificate) readPair() (_ []tls.Certificate, stamp string, err error) {
	if stamp, err = stampOf(c.cert, c.key); err != nil {
		return nil, "", err
	}
	pair, err := textfile.LoadKeyPair(c.cert, c.key)
	if err != nil {
		return nil, "", fmt.Errorf("certificate %s with key %s: %w", c.cert, c.key, err)
	}
	return []tls.Certificate{pair}, stamp, nil
}

// publish makes the configuration for the next handshakes; mu is held.
func (c *Certificate) publish() {
	c.config = &tls.Config{MinVersion: tls.VersionTLS13, Certificates: c.pair}
	if c.clients.file != "" {
		c.config.ClientCAs, c.config.ClientAuth = c.clients.pool, tls.RequireAndVerifyClientCert
	}
}

// stampOf returns the modification times and sizes of the files, by which a change is detected. It refuses a file above
// maxPEM.
func stampOf(files ...string) (stamp string, err error) {
	for _, name := range files {
		info, err := os.Stat(name)
		if err != nil {
			return "", fmt.Errorf("certificate: %w", err)
		}
		if info.Size() > maxPEM {
			return "", fmt.Errorf("certificate: %s has %d bytes; the limit is %d", name, info.Size(), maxPEM)
		}
		if !info.Mode().IsRegular() {
			continue // a pipe can be read only once, and writing to it changes its time
		}
		stamp += fmt.Sprint(info.ModTime().UnixNano(), " ", info.Size(), "\n")
	}
	return stamp, nil
}

package guard

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/base/pemfile"
)

// Certificate is the listener's certificate, read again when its files change.
//
// Ownership: safe for concurrent use.
type Certificate struct {
	// immutable
	cert, key, clientCA string
	failed              func(error) // a reload failed, the old one stays in force

	mu     sync.Mutex
	config *tls.Config // guarded by mu
	stamp  string      // guarded by mu; of the files
	looked time.Time   // guarded by mu
}

// lookEvery bounds how often the files are looked at.
const lookEvery = time.Second

// maxPEM bounds a file of a certificate or key, bytes.
const maxPEM = 1 << 20

// OpenCertificate reads a certificate and its key, PEM; with clientCA clients must show a certificate that one of its
// authorities signed.
//
// Errors: those of the files, with their names.
func OpenCertificate(cert, key, clientCA string, failed func(error)) (*Certificate, error) {
	c := &Certificate{cert: cert, key: key, clientCA: clientCA, failed: failed}
	var err error
	if c.stamp, err = c.stampNow(); err != nil {
		return nil, err
	}
	c.config, err = c.load()
	return c, err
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
	return c.reloadLocked()
}

func (c *Certificate) reloadLocked() error {
	stamp, err := c.stampNow()
	if err != nil {
		return err
	}
	next, err := c.load()
	c.stamp = stamp // one failure is told once
	if err == nil {
		c.config = next
	}
	return err
}

// current looks at the files once a second at most.
func (c *Certificate) current(now time.Time) *tls.Config {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now.Sub(c.looked) >= lookEvery {
		c.looked = now
		stamp, err := c.stampNow()
		if err == nil && stamp != c.stamp {
			err = c.reloadLocked()
		}
		if err != nil && c.failed != nil {
			c.failed(err)
		}
	}
	return c.config
}

// stampNow tells one state of the files from another.
func (c *Certificate) stampNow() (stamp string, err error) {
	for _, name := range []string{c.cert, c.key, c.clientCA} {
		if name == "" {
			continue
		}
		info, err := os.Stat(name)
		if err != nil {
			return "", fmt.Errorf("certificate: %w", err)
		}
		if info.Size() > maxPEM {
			return "", fmt.Errorf("certificate: %s has %d bytes; the limit is %d", name, info.Size(), maxPEM)
		}
		stamp += fmt.Sprint(info.ModTime().UnixNano(), " ", info.Size(), "\n")
	}
	return stamp, nil
}

func (c *Certificate) load() (*tls.Config, error) {
	pair, err := pemfile.KeyPair(c.cert, c.key)
	if err != nil {
		return nil, fmt.Errorf("certificate %s with key %s: %w", c.cert, c.key, err)
	}
	cfg := &tls.Config{MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{pair}}
	if c.clientCA == "" {
		return cfg, nil
	}
	pem, err := pemfile.Read(c.clientCA)
	if err != nil {
		return nil, fmt.Errorf("certificate: %w", err)
	}
	cfg.ClientCAs, cfg.ClientAuth = x509.NewCertPool(), tls.RequireAndVerifyClientCert
	if !cfg.ClientCAs.AppendCertsFromPEM(pem) {
		return nil, errors.New("certificate: no CA certificate in " + c.clientCA)
	}
	return cfg, nil
}

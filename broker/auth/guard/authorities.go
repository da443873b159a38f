package guard

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/textfile"
)

// stableTime is how long a file must stay unchanged before the authorities that it lacks are removed. A file that is
// being written looks complete after each certificate, and a removal disconnects clients.
const stableTime = 3 * time.Second

// authorities are the certificate authorities that sign the clients' certificates, as read from a file that may change.
type authorities struct {
	file    string
	trusted []*x509.Certificate
	pool    *x509.CertPool // of trusted; replaced when they change

	text      []byte    // of the file
	changedAt time.Time // when text was first read
	applied   bool      // trusted is exactly what text has
}

// read loads the file again. New authorities are trusted at once. Missing ones are removed only if the file is
// undamaged and has not changed for stableTime, or if complete says that an operator asked for the reload.
func (a *authorities) read(now time.Time, complete bool) error {
	if _, err := stampOf(a.file); err != nil {
		return err
	}
	// A pipe can be read only once, so it is not read again after the first load.
	if info, err := os.Stat(a.file); err == nil && info.Mode()&os.ModeNamedPipe != 0 && a.pool != nil {
		return nil
	}
	text, err := textfile.ReadPEM(a.file)
	if err != nil {
		return fmt.Errorf("certificate: %w", err)
	}
	if !bytes.Equal(text, a.text) {
		a.text, a.changedAt, a.applied = text, now, false
	}
	// applied says that the trusted authorities are exactly those of this text.
	if a.applied {
		return nil
	}
	listed, damaged := parseAuthorities(text)
	if len(listed) == 0 {
		return errors.New("certificate: no CA certificate in " + a.file)
	}
	// missing has the trusted authorities that the file no longer lists. They stay trusted unless they may be removed
	// now.
	missing := slices.DeleteFunc(slices.Clone(a.trusted), func(c *x509.Certificate) bool { return slices.ContainsFunc(listed, c.Equal) })
	if !damaged && (complete || a.stable(now)) {
		missing = nil
	}
	a.trust(append(listed, missing...))
	a.applied = len(missing) == 0
	if damaged && !a.applied {
		return fmt.Errorf("certificate: %s is damaged or incomplete, so the %d authorities that it lacks are still trusted", a.file, len(missing))
	}
	return nil
}

// stable reports whether the file has been unchanged for stableTime. It also checks the modification time, because the
// file is not read while there are no clients.
func (a *authorities) stable(now time.Time) bool {
	info, err := os.Stat(a.file)
	return now.Sub(a.changedAt) >= stableTime || err == nil && now.Sub(info.ModTime()) >= stableTime
}

// trust makes list the trusted authorities. If they are the same as before, the old pool is kept, so that its pointer
// changes only when the authorities do.
func (a *authorities) trust(list []*x509.Certificate) {
	pool := x509.NewCertPool()
	for _, c := range list {
		pool.AddCert(c)
	}
	if !pool.Equal(a.pool) {
		a.trusted, a.pool = list, pool
	}
}

// parseAuthorities returns the readable certificates of a PEM file. damaged reports that more certificates begin than
// could be read.
func parseAuthorities(text []byte) (list []*x509.Certificate, damaged bool) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil && block.Type == "CERTIFICATE" {
			list = append(list, c)
		}
	}
	begin := []byte("-----BEGIN CERTIFICATE-----")
	begun := 0
	for line := range bytes.Lines(text) {
		// A line with only the start of the marker counts. A certificate that is commented out does not.
		if line = bytes.TrimSpace(line); len(line) > 0 && bytes.HasPrefix(begin, line) {
			begun++
		}
	}
	return list, begun > len(list)
}

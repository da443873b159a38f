package textfile

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"
)

// This file reads certificates and keys from PEM files in any encoding that package textfile accepts.
// Package pem alone skips a block that follows a byte order mark, and reports nothing.

// ReadPEM returns the contents of a PEM file as UTF-8 with LF line endings. It converts a certificate in DER, the
// format that Windows exports by default.
func ReadPEM(name string) ([]byte, error) {
	data, err := ReadFile(name, MaxFileBytes)
	if err != nil {
		return nil, err
	}
	if _, err := x509.ParseCertificate(data); err == nil {
		return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: data}), nil
	}
	text := WithLF(Decode(data))
	// A chain is often made of concatenated files, each of which may have a byte order mark or lack its last newline.
	text = strings.ReplaceAll(text, "\ufeff", "")
	text = strings.ReplaceAll(text, "----------BEGIN ", "-----\n-----BEGIN ")
	return []byte(text), nil
}

// LoadKeyPair is tls.LoadX509KeyPair with ReadPEM.
func LoadKeyPair(certFile, keyFile string) (tls.Certificate, error) {
	cert, err := ReadPEM(certFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := ReadPEM(keyFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	return ParseKeyPair(cert, key)
}

// ParseKeyPair is tls.X509KeyPair with errors that name the usual mistakes.
func ParseKeyPair(cert, key []byte) (tls.Certificate, error) {
	pair, err := tls.X509KeyPair(cert, key)
	if err == nil {
		return pair, nil
	}
	if bytes.Contains(key, []byte("BEGIN ENCRYPTED PRIVATE KEY")) || bytes.Contains(key, []byte("Proc-Type: 4,ENCRYPTED")) {
		return pair, errors.New("the key has a passphrase; remove it with openssl pkey -in KEY -out NEW")
	}
	for block, rest := pem.Decode(cert); block != nil; block, rest = pem.Decode(rest) {
		if _, err := tls.X509KeyPair(pem.EncodeToMemory(block), key); err == nil {
			return pair, errors.New("the key's certificate must be the first in its file, before the authorities")
		}
	}
	return pair, err
}

// SystemCA stands for the authorities of the host.
const SystemCA = "system"

// ErrUnpaired means that ClientTLS got a certificate without a key, or a key without a certificate.
var ErrUnpaired = errors.New("--tls-cert and --tls-key must be given together")

// ClientTLS reads a client's TLS configuration from the files of the flags --tls-ca, --tls-cert and --tls-key.
func ClientTLS(ca, cert, key string) (*tls.Config, error) {
	cfg := &tls.Config{MinVersion: tls.VersionTLS13}
	if ca != "" && ca != SystemCA {
		pem, err := ReadPEM(ca)
		if err != nil {
			return nil, fmt.Errorf("--tls-ca: %w", err)
		}
		cfg.RootCAs = x509.NewCertPool()
		if !cfg.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("--tls-ca: no certificate in %s", ca)
		}
	}
	if cert == "" && key == "" {
		return cfg, nil
	}
	if cert == "" || key == "" {
		return nil, ErrUnpaired
	}
	pair, err := LoadKeyPair(cert, key)
	if err != nil {
		return nil, fmt.Errorf("--tls-cert, --tls-key: %w", err)
	}
	cfg.Certificates = []tls.Certificate{pair}
	return cfg, nil
}

// Package pemfile reads certificates and keys from PEM files in any encoding that package textfile accepts.
// Package pem alone skips a block that follows a byte order mark, and reports nothing.
package pemfile

import (
	"crypto/tls"
	"os"
	"strings"

	"github.com/millrace-mq/millrace/internal/base/textfile"
)

// Read returns the contents of a PEM file as UTF-8 with LF line endings.
func Read(name string) ([]byte, error) {
	data, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	text := strings.Join(textfile.Lines(textfile.Decode(data)), "\n")
	return []byte(strings.ReplaceAll(text, "\ufeff", "")), nil // a chain is often made of concatenated files
}

// KeyPair is tls.LoadX509KeyPair with Read.
func KeyPair(certFile, keyFile string) (tls.Certificate, error) {
	cert, err := Read(certFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := Read(keyFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(cert, key)
}

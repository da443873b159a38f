package main

import (
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/internal/textfile"
	"github.com/millrace-mq/millrace/protocol/access"
)

// certificateToken returns a function that reads the token with which the gateway logs in Kafka clients by their
// certificates, or nil if no file is configured. The file is read at each use, so that the token can be replaced
// without a restart. It is also read once here, so that a mistake is reported at the start.
func (g *gateway) certificateToken(file string) (read func() (string, error), err error) {
	if file == "" {
		return nil, nil
	}
	if g.listenCA == "" {
		return nil, errors.New("--kafka-certificate-token needs --listen-client-ca")
	}
	read = func() (string, error) {
		text, err := textfile.ReadFile(file, textfile.MaxFileBytes)
		token := textfile.FirstLine(text)
		if err == nil {
			err = access.CheckToken(token)
		}
		if err != nil {
			return "", fmt.Errorf("--kafka-certificate-token: %w", err)
		}
		return token, nil
	}
	_, err = read()
	return read, err
}

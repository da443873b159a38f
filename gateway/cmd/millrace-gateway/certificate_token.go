package main

import (
	"errors"
	"fmt"
	"os"

	"github.com/millrace-mq/millrace/internal/base/textfile"
	"github.com/millrace-mq/millrace/protocol/access"
)

// certificateToken checks --kafka-certificate-token, and returns the function that reads its file; nil without the flag.
func (g *gateway) certificateToken(file string) (read func() (string, error), err error) {
	if file == "" {
		return nil, nil
	}
	if g.listenCA == "" {
		return nil, errors.New("--kafka-certificate-token needs --listen-client-ca")
	}
	read = func() (string, error) {
		text, err := os.ReadFile(file)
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

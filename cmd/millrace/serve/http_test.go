package serve

import (
	"bytes"
	"log/slog"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/config"
)

func TestDefaultHTTPAddressInUseIsSkipped(t *testing.T) {
	if l, err := net.Listen("tcp", config.Default().Listen.HTTP); err == nil { // otherwise it is already in use
		defer l.Close()
	}
	var log bytes.Buffer
	s, err := startHTTP(config.Default(), Build{}, slog.New(slog.NewTextHandler(&log, nil)), nil, nil)
	require.NoError(t, err)
	require.Nil(t, s)
	require.Contains(t, log.String(), "choose another with --http")
}

package rpc

import (
	"context"

	"github.com/millrace-mq/millrace/protocol"
)

// This file lets packages below the Go client send requests through it.

// Asker is the method of raw.Client that sends a request.
type Asker interface {
	Ask(ctx context.Context, op protocol.Opcode, key string, ask interface{ AppendTo([]byte) []byte }, answer interface{ Decode([]byte) error }) error
}

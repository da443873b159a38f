//go:build unix

package postgres

import (
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// AwaitReady returns when the server accepts connections on the default port of its Unix socket.
func (s *Server) AwaitReady(t *testing.T) {
	system.Await(t, "PostgreSQL accepts connections", func() bool {
		return exec.Command(filepath.Join(s.Programs, "pg_isready"), "--host", s.Dir).Run() == nil
	})
}

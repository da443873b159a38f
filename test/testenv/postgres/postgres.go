//go:build unix

// Package postgres runs a PostgreSQL server for a test.
package postgres

import (
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// Server trusts the user postgres.
type Server struct {
	*system.Process
	Dir      string // of its Unix socket
	Programs string // the directory of psql

	start func() *system.Process
}

// Start runs a server with settings of the form name=value until the test ends. It does not wait for it to listen.
func Start(t *testing.T, settings ...string) *Server {
	return launch(t, settings, "initdb", "-U", "postgres", "--auth=trust", "--encoding=UTF8")
}

// StartStandby is Start for a copy that follows s, which must listen on the default port of its Unix socket.
func (s *Server) StartStandby(t *testing.T, settings ...string) *Server {
	return launch(t, settings, "pg_basebackup",
		"-U", "postgres", "--host", s.Dir, "--write-recovery-conf", "--checkpoint=fast")
}

// launch runs a server on the data that one of PostgreSQL's programs creates.
func launch(t *testing.T, settings []string, creator string, creatorArgs ...string) *Server {
	debian, err := filepath.Glob("/usr/lib/postgresql/*/bin/postgres") // not on PATH
	require.NoError(t, err)
	postgres, err := filepath.EvalSymlinks(system.Tool(t, append(debian, "postgres")...))
	require.NoError(t, err)
	dir, start := home(t)

	create := start(filepath.Join(filepath.Dir(postgres), creator), append(creatorArgs, "-D", "data", "--no-sync")...)
	require.Zero(t, create.Wait(t), "%s", &create.Stderr)
	args := []string{"-D", "data", "-k", dir}
	for _, setting := range settings {
		args = append(args, "-c", setting)
	}
	s := &Server{Dir: dir, Programs: filepath.Dir(postgres)}
	s.start = func() *system.Process {
		server := start(postgres, args...)
		t.Cleanup(func() { quit(t, server) })
		return server
	}
	s.Restart()
	return s
}

// StartPooler runs PgBouncer in transaction mode before s, and returns the directory of its Unix socket. All its
// clients share one session of the user postgres.
func (s *Server) StartPooler(t *testing.T) string {
	pgbouncer := system.Tool(t, "/usr/sbin/pgbouncer", "pgbouncer")
	dir, start := home(t)
	config := fmt.Sprintf(`[databases]
postgres = host=%s user=postgres
[pgbouncer]
unix_socket_dir = %s
listen_port = 5432
auth_type = any
pool_mode = transaction
default_pool_size = 1
`, s.Dir, dir)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "pgbouncer.ini"), []byte(config), 0o644))
	start(pgbouncer, "pgbouncer.ini")
	return dir
}

// home returns a new directory, and a function that starts programs in it as its owner.
func home(t *testing.T) (dir string, start func(program string, args ...string) *system.Process) {
	// Not t.TempDir: another user must reach the directory, and the path of a socket is limited to about 100 bytes.
	dir, err := os.MkdirTemp("/tmp", "postgres-")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	owner := unprivilegedOwner(t, dir)
	return dir, func(program string, args ...string) *system.Process {
		cmd := exec.Command(program, args...)
		cmd.Dir, cmd.Env, cmd.SysProcAttr = dir, []string{"LC_ALL=C"}, &syscall.SysProcAttr{Credential: owner}
		return system.Start(t, cmd)
	}
}

// Crash ends the server and all its sessions at once, without a checkpoint. The next start recovers from the log.
func (s *Server) Crash(t *testing.T) { quit(t, s.Process) }

// Restart starts the server again after Crash. It does not wait for it to listen.
func (s *Server) Restart() { s.Process = s.start() }

func quit(t *testing.T, server *system.Process) {
	if !server.Exited() {
		server.Signal(t, syscall.SIGQUIT) // unlike SIGKILL, this ends its children and frees its shared memory
		server.Wait(t)
	}
}

// unprivilegedOwner gives dir to the user nobody if the test runs as root, because PostgreSQL refuses to run as
// root. Otherwise it returns nil.
func unprivilegedOwner(t *testing.T, dir string) *syscall.Credential {
	if os.Geteuid() != 0 {
		return nil
	}
	nobody, err := user.Lookup("nobody")
	require.NoError(t, err)
	uid, err := strconv.Atoi(nobody.Uid)
	require.NoError(t, err)
	gid, err := strconv.Atoi(nobody.Gid)
	require.NoError(t, err)
	require.NoError(t, os.Chown(dir, uid, gid))
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
}

package compat

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// patience bounds each step, so that a hang fails the gate.
const patience = time.Minute

// result is how a command ended.
type result struct {
	exit           int
	stdout, stderr string
}

// run runs a command in dir with no environment but env. An exit code other than 0 is not an error.
func run(binary, dir string, env []string, stdin string, args ...string) (result, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	// The output is a file, because consume refuses a pipe without a flag that release 0.10.0 lacks.
	stdout, err := os.CreateTemp("", "stdout")
	if err != nil {
		return result{}, err
	}
	defer os.Remove(stdout.Name())
	defer stdout.Close()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Dir, cmd.Env = dir, append([]string{"HOME=" + dir, "PATH=/usr/bin:/bin"}, env...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(stdin), stdout, &stderr
	if err := cmd.Run(); err != nil && (cmd.ProcessState == nil || !cmd.ProcessState.Exited()) {
		return result{}, fmt.Errorf("%v: %w: %s", args, err, &stderr)
	}
	printed, err := os.ReadFile(stdout.Name())
	return result{cmd.ProcessState.ExitCode(), string(printed), stderr.String()}, err
}

// adminPassword is the password of the user admin of a server.
const adminPassword = "compat-admin-password"

// adminEnv makes a command use the broker at addr as admin. It must run in the directory given to addAdmin.
func adminEnv(addr string) []string {
	return []string{"MILLRACE_ADDR=" + addr, "MILLRACE_USER=admin", "MILLRACE_PASSWORD_FILE=password"}
}

// server is a broker process that asks for authentication and listens on free loopback ports.
type server struct {
	Client string `json:"client"`
	HTTP   string `json:"http"`
	API    string `json:"api"`

	cmd *exec.Cmd
	log bytes.Buffer
}

// startServer runs a broker on dir/data and returns when it serves clients.
func startServer(binary, dir string, flags ...string) (*server, error) {
	if err := addAdmin(binary, dir); err != nil {
		return nil, err
	}
	return launch(binary, dir, flags...)
}

// foundCluster makes dir/data the first member of a cluster with the user admin, and returns the flags of a member.
func foundCluster(binary, dir string) (flags []string, err error) {
	secret := filepath.Join(dir, "secret")
	if err := errors.Join(addAdmin(binary, dir), os.WriteFile(secret, []byte("sixteen bytes or more"), 0o600)); err != nil {
		return nil, err
	}
	if got, err := run(binary, dir, nil, "", "cluster", "init", "--data-dir", "data"); err != nil || got.exit != 0 {
		return nil, errors.Join(fmt.Errorf("cluster init: %s", got.stderr), err)
	}
	return []string{"--peer", "127.0.0.1:0", "--cluster.secret_file", secret}, nil
}

// addAdmin creates dir/data with the user admin, and dir/password.
func addAdmin(binary, dir string) error {
	if err := os.WriteFile(filepath.Join(dir, "password"), []byte(adminPassword), 0o600); err != nil {
		return err
	}
	got, err := run(binary, dir, nil, "", "user", "add", "admin", "--role", "admin", "--new-password", "password", "--data-dir", "data")
	if err != nil || got.exit != 0 {
		return errors.Join(fmt.Errorf("user add: %s", got.stderr), err)
	}
	return nil
}

// launch is startServer without addAdmin.
func launch(binary, dir string, flags ...string) (_ *server, err error) {
	short, err := os.MkdirTemp("", "compat") // the path of a socket is limited to about 100 bytes
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(short)) }()
	socket := filepath.Join(short, "notify")
	notices, err := net.ListenPacket("unixgram", socket)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, notices.Close()) }()

	s := &server{cmd: exec.Command(binary, serverArgs(flags)...)}
	s.cmd.Dir, s.cmd.Env, s.cmd.Stderr = dir, []string{"NOTIFY_SOCKET=" + socket}, &s.log
	if err := s.cmd.Start(); err != nil {
		return nil, err
	}
	if err := s.awaitReady(notices, filepath.Join(dir, "ports.json")); err != nil {
		return nil, errors.Join(err, s.stop())
	}
	return s, nil
}

// serverArgs returns the arguments of a broker. Each of flags is followed by its value, which replaces an earlier one.
func serverArgs(flags []string) []string {
	values := map[string]string{"--data-dir": "data", "--auth": "on", "--listen": "127.0.0.1:0", "--http": "127.0.0.1:0", "--port-file": "ports.json"}
	for pair := range slices.Chunk(flags, 2) {
		values[pair[0]] = pair[1]
	}
	args := []string{"server"}
	for flag, value := range values {
		args = append(args, flag, value)
	}
	return args
}

// awaitReady waits for the notice that a service manager would get, and reads the port file.
func (s *server) awaitReady(notices net.PacketConn, portFile string) error {
	if err := notices.SetReadDeadline(time.Now().Add(patience)); err != nil {
		return err
	}
	for buf, n := make([]byte, 4096), 0; !bytes.Contains(buf[:n], []byte("READY=1")); {
		var err error
		if n, _, err = notices.ReadFrom(buf); err != nil {
			return fmt.Errorf("the broker did not become ready: %w", err)
		}
	}
	text, err := os.ReadFile(portFile)
	if err != nil {
		return err
	}
	return json.Unmarshal(text, s)
}

// await waits until a route of the monitoring listener, such as /syncz, answers 200.
func (s *server) await(route string) error {
	for deadline := time.Now().Add(patience); ; time.Sleep(20 * time.Millisecond) {
		answer, body, err := fetch(http.MethodGet, s.HTTP, route, "")
		if err != nil || answer.StatusCode == http.StatusOK {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("%s still answers %s: %s", route, answer.Status, body)
		}
	}
}

// stop ends the broker with SIGTERM. A second call does nothing.
func (s *server) stop() error {
	if s.cmd.ProcessState != nil {
		return nil
	}
	overdue := time.AfterFunc(patience, func() { _ = s.cmd.Process.Kill() }) // Wait reports it
	defer overdue.Stop()
	if err := errors.Join(s.cmd.Process.Signal(syscall.SIGTERM), s.cmd.Wait()); err != nil {
		return fmt.Errorf("broker: %w: %s", err, &s.log)
	}
	return nil
}

// storePoint runs a backup command continuously, until dir/store has its first point.
func storePoint(binary, dir string, env []string, command string) error {
	var log bytes.Buffer
	cmd := exec.Command(binary, strings.Fields(command+" --follow store --every 1h")...)
	cmd.Dir, cmd.Env, cmd.Stderr = dir, append([]string{"HOME=" + dir}, env...), &log
	if err := cmd.Start(); err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	overdue := time.AfterFunc(patience, func() { _ = cmd.Process.Kill() }) // Wait reports it
	defer overdue.Stop()
	for {
		select {
		case err := <-ended:
			return errors.Join(fmt.Errorf("backup --follow stored no point: %s", &log), err)
		case <-time.After(20 * time.Millisecond):
		}
		if got, err := run(binary, dir, nil, "", "backups", "ls", "store"); err == nil && got.exit == 0 {
			return errors.Join(cmd.Process.Signal(syscall.SIGTERM), <-ended)
		}
	}
}

package serve

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/broker/config"
)

// restartCheckTimeout exceeds the timeouts of a handshake, so it ends only a check that waits for a file.
const restartCheckTimeout = 15 * time.Second

// restartCheck is the part of /restartz that asks whether a process with the files that are now on disk would serve.
// It does not compare them with those in use, because runbooks change them on purpose: the other nodes decide.
type restartCheck struct {
	running *running
	load    func() (*config.Config, error)
	gateway Gateway // nil = none
	log     *slog.Logger

	turn   chan struct{} // capacity 1; held during a check
	logged string        // the last problem of the files; guarded by turn
}

// newRestartCheck returns the check of /restartz. A configuration that came from a pipe cannot be read again, so the
// one in effect is checked in its place.
func newRestartCheck(r *running, o serveOptions, log *slog.Logger) *restartCheck {
	c := &restartCheck{running: r, load: o.loadConfig, gateway: o.gateway, log: log, turn: make(chan struct{}, 1)}
	if o.pipedConfig {
		c.load = func() (*config.Config, error) { return r.config.Load(), nil }
	}
	return c
}

// IsPiped reports whether a file exists, but cannot be read a second time.
func IsPiped(file string) bool {
	info, err := os.Stat(file)
	return err == nil && !info.Mode().IsRegular()
}

// run performs the check for one request to /restartz, and gives up after restartCheckTimeout. A read from a file
// system that hangs cannot be interrupted, so the check runs in a goroutine, and only one at a time, which keeps
// repeated requests from piling up threads.
func (c *restartCheck) run(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, restartCheckTimeout, errors.New("the configuration could not be checked in time"))
	defer cancel()
	select {
	case c.turn <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	result := make(chan error, 1)
	go func() {
		result <- c.check(ctx)
		<-c.turn
	}()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// check goes through the steps of a start with the files that are now on disk, without changing anything. In a cluster
// it also asks whether the other nodes would accept the new credentials.
func (c *restartCheck) check(ctx context.Context) error {
	next, err := c.load()
	if err != nil {
		return c.refuseFiles(err)
	}
	r := c.running
	if err := checkMembership(next, r.member != nil); err != nil {
		return c.refuseFiles(err)
	}
	files, sources, err := readAsAtStart(next, c.gateway)
	if err != nil {
		return c.refuseFiles(err)
	}
	c.logged = "" // the files are in order, so the next problem is logged even if it is the same
	if invalid := certs.CheckExpiry(sources, nil).Invalid; len(invalid) > 0 {
		return errors.New(invalid[0])
	}
	if err := r.checkAgainstData(next); err != nil || r.member == nil {
		return err
	}
	return r.member.CheckRejoin(ctx, peer.Credentials{
		Secrets:     files.secrets(),
		TLS:         files.peerTLS(),
		TLSOptional: next.Cluster.TLSMode == "optional",
		Auth:        next.Security.AuthOn(),
	})
}

// refuseFiles returns the answer of /restartz for a configuration with which the node would not start. The problem's
// text may quote the file, and anyone may read the answer, so the answer names only the configuration keys. The full
// problem goes to the log, once.
func (c *restartCheck) refuseFiles(problem error) error {
	if text := problem.Error(); text != c.logged {
		c.logged = text
		c.log.Error("this node would not start again", "error", problem)
	}
	problems, _ := errors.AsType[config.Problems](problem)
	var keys []string
	for _, k := range config.Keys() {
		if slices.ContainsFunc(problems, func(p config.Problem) bool { return p.Key == k.Name }) {
			keys = append(keys, k.Name)
		}
	}
	what := "its configuration or a file that it names"
	if len(keys) > 0 {
		what = strings.Join(keys, ", ")
	}
	return fmt.Errorf("this node would not start again because of %s; the log has the details", what)
}

// checkAgainstData returns an error if a restart with the valid configuration next would not serve this node's data:
// because it names another directory or memory, or because it turns authentication on while no admin exists. An
// in-memory node has no data to keep.
func (r *running) checkAgainstData(next *config.Config) error {
	current := r.config.Load()
	switch {
	case current.Storage.InMemory > 0: // no data remains
		return nil
	case next.Storage.InMemory > 0 || !sameFile(current.Storage.DataDir, next.Storage.DataDir):
		return errors.New("after a restart, this node would not use its data directory; check storage.data_dir and storage.in_memory")
	case next.Security.AuthOn() && !hasAdmin(r.node.Options.Server.Guard):
		return errors.New("this node would not start again: auth = on, and there is no admin")
	}
	return nil
}

func sameFile(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

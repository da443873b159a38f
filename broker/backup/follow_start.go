package backup

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/millrace-mq/millrace/broker/backup/backupstore"
)

// FollowOptions are those of a continuous backup.
type FollowOptions struct {
	Store     string // its location; empty = the backup is not continuous
	Every     time.Duration
	Keep      time.Duration // 0 = forever
	FullEvery time.Duration
	NewChain  bool
	HTTP      string // the address for metrics; empty = none

	VerifyEvery time.Duration // 0 = never
	VerifyRate  int64         // bytes per second
}

// Follow runs a continuous backup into o.Store until ctx ends, or an error needs an operator.
func Follow(ctx context.Context, env Env, from Source, o Options) (err error) {
	if isInside(o.Store, from.dataDir) {
		env.Warn("the store %s is inside the data directory, and would be lost with it; choose another disk", o.Store)
	}
	store, err := OpenStore(ctx, env, o.Store)
	if err != nil {
		return err
	}
	f := &follower{env: env, o: o, store: store, source: from.cut, writer: writerOf(from.name)}
	f.metrics.log = env.Log
	backupstore.Monitor(ctx, &f.metrics)
	if o.HTTP != "" {
		socket, failed := net.Listen("tcp", o.HTTP)
		if failed != nil {
			return &Error{Config, fmt.Errorf("--http: %w", failed)}
		}
		routes := http.NewServeMux()
		routes.Handle("GET /metrics", &f.metrics)
		server := &http.Server{Handler: routes, ReadTimeout: 10 * time.Second, WriteTimeout: 10 * time.Second}
		go func() { _ = server.Serve(socket) }() // a failure shows as a target that is down
		defer func() { err = errors.Join(err, server.Close()) }()
	}
	return f.run(ctx)
}

// OpenStore returns the store at a path or URL, without accessing it.
func OpenStore(ctx context.Context, env Env, location string) (backupstore.Store, error) {
	store, err := backupstore.Open(ctx, location, func(err error) { env.Warn("%v", err) })
	if err != nil {
		return nil, &Error{Usage, err}
	}
	return store, nil
}

// isInside reports whether the directory of a store, which need not exist yet, is dir or lies below it, following
// symbolic links. It is used for a warning only, so it returns false if it cannot tell, and for a URL.
func isInside(store, dir string) bool {
	outer, statErr := os.Stat(dir)
	name, err := filepath.Abs(store)
	if statErr != nil || err != nil || backupstore.IsURL(store) {
		return false
	}
	for ; name != filepath.Dir(name); name = filepath.Dir(name) {
		if target, err := filepath.EvalSymlinks(name); err == nil {
			name = target
		}
		if info, err := os.Stat(name); err == nil && os.SameFile(info, outer) {
			return true
		}
	}
	return false
}

package serve

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"runtime"
	"syscall"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/broker/monitoring"
)

// startHTTP serves health and metrics before the broker opens. It returns nil if listen.http is off, or if its default
// address is in use, so that a second broker on a machine still starts. A socket from the service manager replaces the
// address.
func startHTTP(cfg *config.Config, build Build, log *slog.Logger, m *metrics.Meters, passed net.Listener) (*monitoring.Server, error) {
	if passed == nil && cfg.Listen.HTTP == "off" {
		return nil, nil
	}
	l, err := passed, error(nil)
	if l == nil {
		l, err = net.Listen("tcp", cfg.Listen.HTTP)
	}
	switch {
	case err == nil:
	case errors.Is(err, syscall.EADDRINUSE) && cfg.Origin("listen.http").Source == config.SourceDefault:
		log.Warn("HTTP health and metrics are off: the default address is in use, perhaps by another broker; choose another with --http, or use --http off", "addr", cfg.Listen.HTTP)
		return nil, nil
	default:
		return nil, fmt.Errorf("listen.http: cannot listen at %s: %w; name another address with --http, or --http off", cfg.Listen.HTTP, err)
	}
	return monitoring.Start(l, monitoring.Options{Log: log, Meters: m, Version: build.Version, Revision: build.Revision, GoVersion: runtime.Version(),
		Detail: cfg.Metrics.Detail == "topic", MaxSeries: cfg.Metrics.MaxSeries}), nil
}

// reloaded records the result of a configuration reload in the metrics.
func (r *running) reloaded(ok bool) {
	if r.http != nil {
		r.http.Reloaded(ok)
	}
}

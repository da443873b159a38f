package serve

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// levels maps the configuration's names to log levels.
var levels = []string{"debug", "info", "warn", "error"}

// processControl serves operators' requests to a running broker.
type processControl struct {
	r          *running
	log        *slog.Logger
	loadConfig func() (*config.Config, error) // reads the configuration again
}

// Drain makes the broker drain and exit.
func (p *processControl) Drain() {
	concurrent.Wake(p.r.asked)
	p.r.leaving.Store(true)
}

// Draining reports whether a drain was requested.
func (p *processControl) Draining() bool { return p.r.leaving.Load() }

// Config answers an operator's CONFIG request. It lists every key with its value and origin or, if reload is set, reads
// the configuration again and lists the changes. Long texts are cut to the protocol's limit.
func (p *processControl) Config(reload bool) (reply adminwire.ConfigReply) {
	if reload {
		return p.reload()
	}
	cfg := p.r.config.Load()
	for _, k := range config.Keys() {
		reply.Keys = append(reply.Keys, adminwire.Key{Name: k.Name, Value: adminwire.Clip(cfg.Text(k.Name), adminwire.MaxText), Origin: adminwire.Clip(cfg.Origin(k.Name).String(), adminwire.MaxText)})
	}
	return reply
}

// reload reloads the configuration for an operator, and returns the changes or the problems.
func (p *processControl) reload() (reply adminwire.ConfigReply) {
	changes, err := p.r.reloadConfig(p.loadConfig, p.log)
	for _, ch := range changes {
		reply.Keys = append(reply.Keys, adminwire.Key{Name: ch.Key, Value: adminwire.Clip(ch.New, adminwire.MaxText), Before: adminwire.Clip(ch.Old, adminwire.MaxText),
			Origin: adminwire.Clip(ch.Origin.String(), adminwire.MaxText), Restart: !ch.Reloadable})
	}
	var problems config.Problems
	switch {
	case errors.As(err, &problems):
		for _, one := range problems[:min(len(problems), adminwire.MaxProblems)] {
			reply.Problems = append(reply.Problems, adminwire.Clip(one.Error(), adminwire.MaxText))
		}
	case err != nil:
		reply.Problems = []string{adminwire.Clip(err.Error(), adminwire.MaxText)}
	}
	return reply
}

// LogLevel answers an operator's request about the log level. If m names a level, that is set, for m.Millis or else
// until further notice. The change is logged first, so that a higher level does not hide it. The reply has the level
// before and after.
func (p *processControl) LogLevel(m *adminwire.LogLevel) (reply adminwire.LogLevelReply, err error) {
	j := p.r.journal
	before, _, _ := j.State()
	if m.Level != "" {
		var level slog.Level
		if !slices.Contains(levels, m.Level) || level.UnmarshalText([]byte(m.Level)) != nil {
			return reply, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("unknown level %q", m.Level), Hint: "use debug, info, warn or error"}
		}
		if m.Millis > adminwire.MaxLevelMillis {
			return reply, &protocol.Error{Code: protocol.BadRequest, Detail: "duration of the level in ms", Actual: uint64(m.Millis), Limit: adminwire.MaxLevelMillis, Setting: "millis"}
		}
		p.log.Warn("log level set", "level", m.Level, "for", (time.Duration(m.Millis) * time.Millisecond).String())
		j.For(level, time.Duration(m.Millis)*time.Millisecond)
	}
	now, configured, left := j.State()
	return adminwire.LogLevelReply{Level: levelName(now), Before: levelName(before), Configured: levelName(configured), LeftMillis: uint32(left.Milliseconds())}, nil
}

// levelName is a level as the configuration writes it.
func levelName(l slog.Level) string {
	switch {
	case l < slog.LevelInfo:
		return "debug"
	case l < slog.LevelWarn:
		return "info"
	case l < slog.LevelError:
		return "warn"
	}
	return "error"
}

// LogLines returns the most recent log lines.
func (p *processControl) LogLines(after uint64) (reply adminwire.LogLinesReply) {
	reply.Lines, reply.Last, reply.More = p.r.journal.After(after, adminwire.MaxLines)
	return reply
}

package serve

import (
	"fmt"
	"log/slog"
	"strings"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/broker/server"
)

// reloadConfig reads the configuration again, on SIGHUP or an operator's request, applies the reloadable keys and
// returns the differences. It applies nothing if there are problems. It records the outcome in the metrics, and checks
// the certificates again. It is safe for concurrent use.
func (r *running) reloadConfig(loadConfig func() (*config.Config, error), log *slog.Logger) ([]config.Change, error) {
	r.reloading.Lock()
	defer r.reloading.Unlock()
	next, err := loadConfig()
	var changes []config.Change
	if err == nil {
		changes, err = r.reload(next, log)
	}
	r.reloaded(err == nil)
	r.expiry().Read(r.certificates())
	if err != nil {
		log.Error("configuration not reloaded: it has problems", "error", err)
		return nil, err
	}
	return changes, nil
}

// reload applies the reloadable keys of a new configuration, and reports those that need a restart. Both configurations
// are already validated.
func (r *running) reload(next *config.Config, log *slog.Logger) ([]config.Change, error) {
	current := r.config.Load()
	// taken is the current configuration with the reloadable keys of next.
	changes, taken := config.Changes(current, next), current.Taking(next)
	// Turning the secret on or off needs a restart. It changes who is let in, and was validated together with keys that
	// take effect only at the next start.
	if (current.Cluster.SecretFile == "off") != (next.Cluster.SecretFile == "off") {
		taken.Cluster.SecretFile, taken.Cluster.SecondSecretFile = current.Cluster.SecretFile, current.Cluster.SecondSecretFile
		for i, ch := range changes {
			changes[i].Reloadable = ch.Reloadable && ch.Key != keySecret && ch.Key != keySecondSecret
		}
	}
	files, err := r.files.reload(taken)
	if err != nil {
		return nil, err
	}
	changes = append(changes, files...)
	if len(changes) == 0 {
		log.Info("configuration reloaded; nothing changed")
		return nil, nil
	}
	// Apply the new settings, and log which changes are in force and which wait for a restart.
	var level slog.Level
	if err := level.UnmarshalText([]byte(next.Log.Level)); err != nil {
		panic("millrace: log.level was not checked: " + err.Error())
	}
	r.journal.Configure(level)
	r.node.Broker.Reconfigure(liveOptions(next))
	r.node.SetLimits(serverLimits(next))
	if r.member != nil {
		r.member.SetBalance(balanceModes[next.Cluster.Balance])
	}
	r.config.Store(taken)
	var applied, needRestart []string
	for _, ch := range changes {
		text := fmt.Sprintf("%s: %s → %s", ch.Key, ch.Old, ch.New)
		if ch.Reloadable {
			applied = append(applied, text)
		} else {
			needRestart = append(needRestart, text)
		}
	}
	log.Info("configuration reloaded", "now", strings.Join(applied, "; "))
	if len(needRestart) > 0 {
		log.Warn("some keys take effect only at the next start", "later", strings.Join(needRestart, "; "))
	}
	return changes, nil
}

// openFileLimit returns the raised limit of open files; 0 = unknown.
func openFileLimit() uint64 {
	files, err := raiseOpenFiles()
	if err != nil {
		return 0 // the banner says so
	}
	return files
}

// serverLimits returns the server limits that can be reloaded.
func serverLimits(cfg *config.Config) server.Limits {
	return server.Limits{Connections: roomForConnections(cfg.Limits.Connections, openFileLimit()), Handles: cfg.Limits.Handles, Subscriptions: cfg.Limits.Subscriptions}
}

// liveOptions returns the broker options that can be reloaded. In the configuration, a compaction rate of 0 means no
// limit, which the broker's options express as -1.
func liveOptions(cfg *config.Config) broker.Live {
	l := broker.Live{Topic: topicDefaults(cfg), AutoCreate: cfg.AutoCreate.Match, Topics: cfg.Limits.Topics, Partitions: cfg.Limits.Partitions, CompactRate: cfg.Storage.CompactRate,
		StateBytes: cfg.Limits.StateBytes, TransactionMaxTimeout: cfg.TransactionMaxTimeout, TransactionIDRetention: cfg.TransactionIDRetention}
	if l.CompactRate == 0 {
		l.CompactRate = -1
	}
	return l
}

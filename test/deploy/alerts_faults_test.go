//go:build alerts

package deploy

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// fault is something that goes wrong in a site of its own.
type fault struct {
	name    string
	alerts  string // that must be silent after prepare, and fire after cause
	prepare func(*site)
	cause   func(*site)
}

// notCaused has the reasons why alerts have no fault here. alerts_test.yml gives them made-up series.
var notCaused = map[string]string{
	"ClockAhead":        "it needs a build whose clock can be set",
	"ClusterClockWrong": "it needs a build whose clock can be set",
	"OutboxDown":        outboxReason,
	"OutboxAbsent":      outboxReason,
	"OutboxRowsOld":     outboxReason,
	"OutboxRowsRefused": outboxReason,
}

const outboxReason = "a site has no database; gateway/test/outbox causes the faults and checks the metrics"

func allFaults() []fault {
	return slices.Concat(processFaults, diskFaults, clientFaults, clusterFaults, expiryFaults)
}

func TestAlertsFireOnTheirFaults(t *testing.T) {
	t.Parallel()
	for _, f := range allFaults() {
		t.Run(f.name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t)
			f.prepare(s)
			for _, v := range s.services() {
				v.awaitScrape()
			}
			alerts := strings.Fields(f.alerts)
			require.EventuallyWithT(t, func(t *assert.CollectT) {
				for _, name := range s.prometheus.query("ALERTS", "alertname") { // also the pending ones
					assert.NotContains(t, alerts, strings.TrimPrefix(name, "Millrace"), "before the fault")
				}
			}, time.Minute, time.Second)
			began := time.Now()
			f.cause(s)
			s.prometheus.awaitAlerts(began, alerts)
		})
	}
}

func TestAlertsAllHaveAFault(t *testing.T) {
	var caused []string
	for _, f := range allFaults() {
		caused = append(caused, strings.Fields(f.alerts)...)
	}
	unitTests := read(t, "../../deploy/alerts_test.yml")
	for _, match := range regexp.MustCompile(`alert: Millrace(\w+)`).FindAllStringSubmatch(read(t, "../../deploy/alerts.yml"), -1) {
		name := match[1]
		excused := notCaused[name] != "" && strings.Contains(unitTests, "Millrace"+name)
		assert.True(t, slices.Contains(caused, name) != excused, "%s needs either a fault, or a reason and a unit test", name)
	}
}

// nodes prepares a site with nodes that have some flags, and runs a script.
func nodes(count int, flags, script string) func(*site) {
	return func(s *site) {
		s.addNodes(count, flags)
		s.sh(script)
	}
}

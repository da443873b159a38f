package health

import (
	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// The names in STATS from which notices are made.
const (
	StatUpgradeHeld    = "upgrade_held"
	StatZonePartitions = "cluster_partitions_zone_dependent"
	StatZoneMetadata   = "cluster_metadata_zone_dependent"
)

// Notices returns what an operator should know although it is no problem. They name no topic.
func Notices(stats []protocol.Stat) (list []string) {
	const zoneAdvice = " majority with one zone, although a safer placement exists; see millrace cluster status"
	for _, s := range stats {
		if s.Value == 0 {
			continue
		}
		switch s.Name {
		case StatUpgradeHeld:
			list = append(list, "the upgrade is held: the data can return to the previous release, and newer features are refused")
		case StatZonePartitions:
			list = append(list, display.Count(s.Value, "partition")+" would lose "+display.Plural(s.Value, "its", "their")+zoneAdvice)
		case StatZoneMetadata:
			list = append(list, "the metadata group would lose its"+zoneAdvice)
		}
	}
	return list
}

// LocalNotices is Notices inside a broker, which need not wait for the rest of STATS. cluster is nil if it is standalone.
func LocalNotices(upgrade adminwire.UpgradeState, cluster adminwire.Admin) []string {
	stats := []protocol.Stat{UpgradeStat(upgrade)}
	if cluster != nil {
		stats = append(stats, cluster.Stats()...)
	}
	return Notices(stats)
}

// UpgradeStat returns what STATS says about an upgrade.
func UpgradeStat(s adminwire.UpgradeState) protocol.Stat {
	return protocol.Stat{Name: StatUpgradeHeld, Value: bit.Of[uint64](s == adminwire.UpgradeHeld)}
}

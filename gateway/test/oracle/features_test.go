package oracle

import "github.com/twmb/franz-go/pkg/kmsg"

var featureScenarios = []scenario{
	missingAPI(kmsg.StreamsGroupHeartbeat, "`group.protocol=streams`"),
	missingAPI(kmsg.AlterClientQuotas, "APIs for setting quotas"),
	missingAPI(kmsg.AlterPartitionAssignments, "APIs for setting quotas"),
	missingAPI(kmsg.ElectLeaders, "APIs for setting quotas"),
	missingAPI(kmsg.DescribeQuorum, "APIs for setting quotas"),
}

// missingAPI fails once the gateway offers the API, which then needs scenarios of its own.
func missingAPI(key kmsg.Key, row string) scenario {
	run := func(s *side) { s.note("offered:", s.newest(key) >= 0) }
	return scenario{name: key.Name(), run: run, row: row, kafka: "offered: true", gateway: "offered: false"}
}

package oracletest

import "github.com/twmb/franz-go/pkg/kmsg"

var featureScenarios = []scenario{
	missingAPI(kmsg.StreamsGroupHeartbeat, "`group.protocol=streams`"),
	missingAPI(kmsg.DescribeACLs, "APIs for ACLs"),
	missingAPI(kmsg.DescribeClientQuotas, "APIs for ACLs"),
	missingAPI(kmsg.DescribeUserSCRAMCredentials, "APIs for ACLs"),
	missingAPI(kmsg.AlterPartitionAssignments, "APIs for ACLs"),
	missingAPI(kmsg.ElectLeaders, "APIs for ACLs"),
	missingAPI(kmsg.DescribeQuorum, "APIs for ACLs"),
}

// missingAPI fails once the gateway offers the API, which then needs scenarios of its own.
func missingAPI(key kmsg.Key, row string) scenario {
	run := func(s *side) { s.note("offered:", s.newest(key) >= 0) }
	return scenario{name: key.Name(), run: run, row: row, kafka: "offered: true", gateway: "offered: false"}
}

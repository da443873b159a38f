package oracletest

import (
	"errors"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

var featureScenarios = []scenario{
	{
		name: "transactions",
		run: func(s *side) {
			_, _, err := s.client(s.t, kgo.TransactionalID(s.group)).ProducerID(patient(s.t))
			if refusal, ok := errors.AsType[*kerr.Error](err); ok {
				s.note(code(refusal.Code))
				return
			}
			require.NoError(s.t, err)
			s.note("ok")
		},
		row: "transactions", kafka: "ok", gateway: "TRANSACTIONAL_ID_AUTHORIZATION_FAILED",
	},
	missingAPI(kmsg.StreamsGroupHeartbeat, "`group.protocol=streams`"),
	missingAPI(kmsg.DescribeACLs, "APIs for ACLs"),
	missingAPI(kmsg.DescribeClientQuotas, "APIs for ACLs"),
	missingAPI(kmsg.DescribeUserSCRAMCredentials, "APIs for ACLs"),
	missingAPI(kmsg.AlterPartitionAssignments, "APIs for ACLs"),
	missingAPI(kmsg.ElectLeaders, "APIs for ACLs"),
	missingAPI(kmsg.DescribeQuorum, "APIs for ACLs"),
	missingAPI(kmsg.DescribeProducers, "`group.protocol=streams`"),
}

// missingAPI fails once the gateway offers the API, which then needs scenarios of its own.
func missingAPI(key kmsg.Key, row string) scenario {
	run := func(s *side) { s.note("offered:", s.newest(key) >= 0) }
	return scenario{name: key.Name(), run: run, row: row, kafka: "offered: true", gateway: "offered: false"}
}

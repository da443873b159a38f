package acltest

import (
	"fmt"
	"hash/crc32"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const timeoutMillis = 30_000

// try notes which requests a user may make.
func (r *run) try(user *kgo.Client) {
	may := func(resource string, requests []kmsg.Request) {
		var allowed []string
		for _, q := range requests {
			if !slices.ContainsFunc(r.errorCodes(r.ask(user, q)), unauthorized) {
				allowed = append(allowed, kmsg.NameForKey(q.Key()))
			}
		}
		r.note("may "+resource, allowed...)
	}
	for _, name := range names {
		id := r.ask(r.admin, metadata(name)).(*kmsg.MetadataResponse).Topics[0].TopicID
		may("topic "+name, topicRequests(name, id))
		may("group "+name, groupRequests(name))
		may("transaction "+name, []kmsg.Request{
			&kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{name}},
			&kmsg.InitProducerIDRequest{TransactionalID: &name, TransactionTimeoutMillis: timeoutMillis, ProducerID: -1, ProducerEpoch: -1},
		})
	}
	may("cluster", clusterRequests())
}

func unauthorized(code int16) bool {
	switch kerr.TypedErrorForCode(code) {
	case kerr.TopicAuthorizationFailed, kerr.GroupAuthorizationFailed, kerr.ClusterAuthorizationFailed, kerr.TransactionalIDAuthorizationFailed:
		return true
	}
	return false
}

func metadata(name string) kmsg.Request {
	return &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &name}}}
}

func topicRequests(name string, id [16]byte) []kmsg.Request {
	fetch := kmsg.NewPtrFetchRequest()
	fetch.Topics = []kmsg.FetchRequestTopic{{Topic: name, TopicID: id, Partitions: []kmsg.FetchRequestTopicPartition{kmsg.NewFetchRequestTopicPartition()}}}
	return append(configRequests(kmsg.ConfigResourceTypeTopic, name, "retention.ms"),
		metadata(name),
		fetch,
		&kmsg.ListOffsetsRequest{ReplicaID: -1, Topics: []kmsg.ListOffsetsRequestTopic{
			{Topic: name, Partitions: []kmsg.ListOffsetsRequestTopicPartition{{CurrentLeaderEpoch: -1, Timestamp: -1}}}}},
		&kmsg.ProduceRequest{Acks: -1, TimeoutMillis: timeoutMillis, Topics: []kmsg.ProduceRequestTopic{
			{Topic: name, TopicID: id, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: batch()}}}}},
		&kmsg.CreateTopicsRequest{ValidateOnly: true, TimeoutMillis: timeoutMillis, Topics: []kmsg.CreateTopicsRequestTopic{
			{Topic: name, NumPartitions: 1, ReplicationFactor: 1}}},
		&kmsg.CreatePartitionsRequest{ValidateOnly: true, TimeoutMillis: timeoutMillis, Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: name, Count: 2}}},
		&kmsg.DeleteRecordsRequest{TimeoutMillis: timeoutMillis, Topics: []kmsg.DeleteRecordsRequestTopic{
			{Topic: name, Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{}}}}},
	)
}

// batch has one empty record.
func batch() []byte {
	const afterLength, afterCRC = 12, 21
	now := time.Now().UnixMilli()
	b := kmsg.RecordBatch{Magic: 2, FirstTimestamp: now, MaxTimestamp: now, ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1,
		NumRecords: 1, Records: (&kmsg.Record{Length: 6}).AppendTo(nil)}
	encoded := b.AppendTo(nil)
	b.Length = int32(len(encoded) - afterLength)
	b.CRC = int32(crc32.Checksum(encoded[afterCRC:], crc32.MakeTable(crc32.Castagnoli)))
	return b.AppendTo(nil)
}

func configRequests(kind kmsg.ConfigResourceType, name, config string) []kmsg.Request {
	return []kmsg.Request{
		&kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{{ResourceType: kind, ResourceName: name, ConfigNames: []string{config}}}},
		&kmsg.IncrementalAlterConfigsRequest{ValidateOnly: true, Resources: []kmsg.IncrementalAlterConfigsRequestResource{
			{ResourceType: kind, ResourceName: name, Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: config, Value: new("30000")}}}}},
	}
}

func groupRequests(name string) []kmsg.Request {
	return append(configRequests(kmsg.ConfigResourceTypeGroupConfig, name, "share.record.lock.duration.ms"),
		&kmsg.DescribeGroupsRequest{Groups: []string{name}},
		&kmsg.OffsetFetchRequest{Groups: []kmsg.OffsetFetchRequestGroup{{Group: name, MemberEpoch: -1}}},
		&kmsg.JoinGroupRequest{Group: name, SessionTimeoutMillis: timeoutMillis, RebalanceTimeoutMillis: timeoutMillis,
			MemberID: "unknown", ProtocolType: "other", Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "other"}}},
		&kmsg.DeleteGroupsRequest{Groups: []string{name}},
	)
}

func clusterRequests() []kmsg.Request {
	none := anyACL()
	none.Principal = new("User:nobody")
	return []kmsg.Request{
		&kmsg.DescribeACLsRequest{ResourceType: topic, ResourcePatternType: literal, Operation: kmsg.ACLOperationAny, PermissionType: allow},
		&kmsg.DeleteACLsRequest{Filters: []filter{none}},
		&kmsg.DescribeUserSCRAMCredentialsRequest{Users: []kmsg.DescribeUserSCRAMCredentialsRequestUser{{Name: "app"}}},
		&kmsg.AlterUserSCRAMCredentialsRequest{Deletions: []kmsg.AlterUserSCRAMCredentialsRequestDeletion{{Name: "nobody", Mechanism: 1}}},
		kmsg.NewPtrListPartitionReassignmentsRequest(),
	}
}

// sendInvalid notes the errors of requests that Kafka refuses.
func (r *run) sendInvalid() {
	send := func(what string, q kmsg.Request) {
		r.note(what, fmt.Sprint(slices.Compact(r.errorCodes(r.ask(r.admin, q)))))
	}
	upsert := func(user string, iterations int32, mechanisms ...int8) kmsg.Request {
		q := &kmsg.AlterUserSCRAMCredentialsRequest{}
		for _, m := range mechanisms {
			q.Upsertions = append(q.Upsertions, kmsg.AlterUserSCRAMCredentialsRequestUpsertion{Name: user, Mechanism: m,
				Iterations: iterations, Salt: make([]byte, 16), SaltedPassword: make([]byte, 32*int(m))})
		}
		return q
	}
	send("an empty user", upsert("", 4096, 1))
	send("few iterations", upsert("new", 4095, 1))
	send("many iterations", upsert("new", 16385, 2))
	send("an unknown mechanism", upsert("new", 4096, 3))
	send("one mechanism twice", upsert("new", 4096, 1, 1))
	send("both mechanisms", upsert("new", 4096, 1, 2))
	send("deleting missing keys", &kmsg.AlterUserSCRAMCredentialsRequest{Deletions: []kmsg.AlterUserSCRAMCredentialsRequestDeletion{{Name: "app", Mechanism: 1}}})
	type users = []kmsg.DescribeUserSCRAMCredentialsRequestUser
	send("describing an unknown user", &kmsg.DescribeUserSCRAMCredentialsRequest{Users: users{{Name: "nobody"}}})
	send("describing a user twice", &kmsg.DescribeUserSCRAMCredentialsRequest{Users: users{{Name: "app"}, {Name: "app"}}})

	create := func(on kmsg.ACLResourceType, pattern kmsg.ACLResourcePatternType, name, principal string) kmsg.Request {
		return &kmsg.CreateACLsRequest{Creations: []kmsg.CreateACLsRequestCreation{{ResourceType: on, ResourcePatternType: pattern,
			ResourceName: name, Principal: principal, Host: "*", Operation: kmsg.ACLOperationAll, PermissionType: allow}}}
	}
	send("an empty prefix", create(topic, prefixed, "", "User:app"))
	send("another cluster", create(cluster, literal, "other", "User:app"))
	send("a principal without a type", create(topic, literal, "pay", "app"))
}

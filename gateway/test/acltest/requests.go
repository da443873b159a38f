package acltest

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	timeoutMillis = 30_000
	ok            = "ok"
)

// The groups with offsets, and the share groups. Each reads the topic of its name.
var (
	consumerGroups = []string{"pay", "_meta"}
	shareGroups    = []string{"pay.eu", "log"}
)

// prepare gives every answer some content: records, offsets and transactional IDs.
func (r *run) prepare() {
	created, err := kadm.NewClient(r.admin).CreateTopics(r.t.Context(), 1, 1, nil, names...)
	require.NoError(r.t, err)
	r.ids = map[string][16]byte{}
	for _, name := range names {
		r.ids[name] = created[name].ID
		admin := r.session(r.admin, name)
		r.until("a new topic", func() bool { return admin.failure(admin.send(admin.produce(nil))) == "" })
		admin.must(admin.findCoordinator(transactionCoordinator))
		admin.must(admin.initProducer())
	}
	for _, name := range shareGroups {
		admin := r.session(r.admin, name)
		admin.must(admin.setConfig(kmsg.ConfigResourceTypeGroupConfig, offsetReset, "earliest"))
	}
}

// try notes what a user gets for the requests of Java's clients. It leaves the same state whatever was allowed.
func (r *run) try(user *kgo.Client) {
	each := func(kind string, names []string, requests func(*session)) {
		for _, name := range names {
			s := r.session(user, name)
			requests(s)
			r.note("may "+kind+" "+name, s.results...)
		}
	}
	each("topic", names, (*session).useTopic)
	each("group", consumerGroups, (*session).useConsumerGroup)
	each("group", shareGroups, (*session).useShareGroup)
	each("transactional_id", consumerGroups, (*session).useTransaction)
	each("cluster", []string{"kafka-cluster"}, (*session).useCluster)
}

// until waits for something that a server does after it has answered.
func (r *run) until(what string, done func() bool) {
	for range 3000 {
		if done() {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
	r.t.Fatalf("waited in vain for %s after %q", what, r.lines[max(0, len(r.lines)-1):])
}

// session sends one client's requests about the topic, the group and the transactional ID of one name.
type session struct {
	*run
	client  *kgo.Client
	name    string
	id      [16]byte
	results []string
}

func (r *run) session(c *kgo.Client, name string) *session {
	return &session{run: r, client: c, name: name, id: r.ids[name]}
}

func (s *session) asAdmin() *session { return s.session(s.admin, s.name) }

// send repeats a request while a coordinator is not ready.
func (s *session) send(q kmsg.Request) (response kmsg.Response) {
	notReady := func(code int16) bool {
		return slices.Contains([]*kerr.Error{kerr.CoordinatorLoadInProgress, kerr.CoordinatorNotAvailable, kerr.NotCoordinator,
			kerr.ConcurrentTransactions, kerr.UnstableOffsetCommit}, kerr.TypedErrorForCode(code))
	}
	s.until(kmsg.NameForKey(q.Key()), func() bool {
		response = s.ask(s.client, q)
		return !slices.ContainsFunc(s.errorCodes(response), notReady)
	})
	return response
}

func (s *session) must(q kmsg.Request) {
	s.t.Helper()
	require.Empty(s.t, s.failure(s.send(q)), "%s of %s", kmsg.NameForKey(q.Key()), s.name)
}

// failure returns the first error of a response, or "".
func (s *session) failure(response kmsg.Response) string {
	return errorText(cmp.Or(s.errorCodes(response)...))
}

func errorText(code int16) string {
	if code == 0 {
		return ""
	}
	return "!" + strings.ToLower(strings.TrimSuffix(kerr.TypedErrorForCode(code).Message, "_AUTHORIZATION_FAILED"))
}

func (s *session) result(name, text string) { s.results = append(s.results, name+"="+text) }

// call notes the content of a response under the name of its request.
func (s *session) call(q kmsg.Request) kmsg.Response { return s.callAs(kmsg.NameForKey(q.Key()), q) }

func (s *session) callAs(name string, q kmsg.Request) kmsg.Response {
	response := s.send(q)
	s.result(name, s.content(response))
	return response
}

func (s *session) newMember() string {
	s.members++
	return fmt.Sprintf("member%015dA", s.members) // Kafka reads it as a UUID in Base64
}

// The types of FindCoordinator.
const (
	groupCoordinator int8 = iota
	transactionCoordinator
)

func (s *session) findCoordinator(kind int8) kmsg.Request {
	return &kmsg.FindCoordinatorRequest{CoordinatorType: kind, CoordinatorKeys: []string{s.name}}
}

func (s *session) setConfig(kind kmsg.ConfigResourceType, config, value string) kmsg.Request {
	return &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{
		{ResourceType: kind, ResourceName: s.name, Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: config, Value: &value}}}}}
}

// useConfig reads a config, and sets it to the value that it has.
func (s *session) useConfig(kind kmsg.ConfigResourceType, config, value string) {
	s.call(&kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{{ResourceType: kind, ResourceName: s.name, ConfigNames: []string{config}}}})
	s.call(s.setConfig(kind, config, value))
}

func (s *session) useCluster() {
	none := anyACL()
	none.Principal = new("User:nobody")
	s.call(&kmsg.MetadataRequest{})
	s.call(&kmsg.ListGroupsRequest{})
	s.call(kmsg.NewPtrListTransactionsRequest())
	s.call(&kmsg.DescribeLogDirsRequest{})
	s.call(&kmsg.DescribeACLsRequest{ResourceType: topic, ResourcePatternType: literal, Operation: kmsg.ACLOperationAny, PermissionType: allow})
	s.call(&kmsg.DeleteACLsRequest{Filters: []filter{none}})
	s.call(&kmsg.DescribeUserSCRAMCredentialsRequest{Users: []kmsg.DescribeUserSCRAMCredentialsRequestUser{{Name: "app"}}})
	s.call(&kmsg.AlterUserSCRAMCredentialsRequest{Deletions: []kmsg.AlterUserSCRAMCredentialsRequestDeletion{{Name: "nobody", Mechanism: 1}}})
	s.call(kmsg.NewPtrListPartitionReassignmentsRequest())
}

// Package acltest gives a server seeded ACLs and SCRAM credentials through Kafka's protocol, and notes its answers.
// testdata/kafka.txt has those of Apache Kafka with its StandardAuthorizer, so that a comparison needs no Java.
package acltest

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// recording is relative to a package two levels below the gateway's module.
const recording = "../../test/acltest/testdata/kafka.txt"

// Record stores Kafka's result of Run.
func Record(t *testing.T, lines []string) {
	require.NoError(t, os.WriteFile(recording, []byte(strings.Join(lines, "\n")+"\n"), 0o644))
}

// Recorded returns it.
func Recorded(t *testing.T) []string {
	text, err := os.ReadFile(recording)
	require.NoError(t, err)
	return strings.Split(strings.TrimSuffix(string(text), "\n"), "\n")
}

const (
	seeds       = 30
	aclsPerSeed = 32
	password    = "the-password"
)

type run struct {
	t       *testing.T
	admin   *kgo.Client
	lines   []string
	ids     map[string][16]byte // of the topics
	members int                 // how many have joined a group
}

// Run needs a server of one node without ACLs, and a client that has all rights. Clients connect from 127.0.0.1.
// Each line of the result is a question,
// a colon and the answer. The questions that begin with "may" are answered with a list of REQUEST=RESULT. In a
// result, an exclamation mark begins an error.
func Run(t *testing.T, admin *kgo.Client, connect func(...kgo.Opt) *kgo.Client) []string {
	r := &run{t: t, admin: admin}
	r.prepare()
	_, err := kadm.NewClient(admin).AlterUserSCRAMs(t.Context(), nil, []kadm.UpsertSCRAM{{User: "app", Mechanism: kadm.ScramSha512, Iterations: 8192, Password: password}})
	require.NoError(t, err)
	app := connect(kgo.SASL(scram.Auth{User: "app", Pass: password}.AsSha512Mechanism()))
	for _, set := range Usual {
		r.create(set.ACLs("app"))
		r.note("ACLs of "+set.Name, r.list(anyACL())...)
		r.try(app)
		r.delete(anyACL())
	}
	for seed := range uint64(seeds) {
		rng := rand.New(rand.NewPCG(seed, 0))
		r.create(randomACLs(rng))
		r.note(fmt.Sprint("ACLs of seed ", seed), r.list(anyACL())...)
		r.try(app)
		for range 4 {
			filter := randomFilter(rng)
			r.note("list "+filterText(filter), r.list(filter)...)
		}
		filter := randomFilter(rng)
		r.note("delete "+filterText(filter), r.delete(filter)...)
		r.delete(anyACL())
	}
	r.sendInvalid()
	return r.lines
}

func (r *run) note(question string, answer ...string) {
	r.lines = append(r.lines, strings.TrimSpace(question+": "+strings.Join(answer, " ")))
}

// ask sends a request without routing or retries.
func (r *run) ask(c *kgo.Client, q kmsg.Request) kmsg.Response {
	response, err := c.SeedBrokers()[0].Request(r.t.Context(), q)
	require.NoError(r.t, err, kmsg.NameForKey(q.Key()))
	return response
}

var errorField = regexp.MustCompile(`"(?:Acknowledge)?ErrorCode":(-?[1-9]\d*)`)

// errorCodes returns those of all parts of a response.
func (r *run) errorCodes(response kmsg.Response) (codes []int16) {
	text, err := json.Marshal(response)
	require.NoError(r.t, err)
	for _, match := range errorField.FindAllStringSubmatch(string(text), -1) {
		code, err := strconv.Atoi(match[1])
		require.NoError(r.t, err)
		codes = append(codes, int16(code))
	}
	return codes
}

func (r *run) create(acls []acl) {
	q := &kmsg.CreateACLsRequest{Creations: acls}
	var want []string
	for _, b := range acls {
		want = append(want, aclText(b.PermissionType, b.Principal, b.Host, b.Operation, b.ResourceType, b.ResourcePatternType, b.ResourceName))
	}
	require.Empty(r.t, r.errorCodes(r.ask(r.admin, q)))
	slices.Sort(want)
	r.await(slices.Compact(want))
}

func (r *run) list(f filter) (acls []string) {
	response := r.ask(r.admin, &kmsg.DescribeACLsRequest{ResourceType: f.ResourceType, ResourceName: f.ResourceName,
		ResourcePatternType: f.ResourcePatternType, Principal: f.Principal, Host: f.Host, Operation: f.Operation, PermissionType: f.PermissionType}).(*kmsg.DescribeACLsResponse)
	require.Zero(r.t, response.ErrorCode)
	for _, on := range response.Resources {
		for _, b := range on.ACLs {
			acls = append(acls, aclText(b.PermissionType, b.Principal, b.Host, b.Operation, on.ResourceType, on.ResourcePatternType, on.ResourceName))
		}
	}
	slices.Sort(acls)
	return acls
}

func (r *run) delete(f filter) (acls []string) {
	before := r.list(anyACL())
	response := r.ask(r.admin, &kmsg.DeleteACLsRequest{Filters: []filter{f}}).(*kmsg.DeleteACLsResponse)
	require.Empty(r.t, r.errorCodes(response))
	for _, b := range response.Results[0].MatchingACLs {
		acls = append(acls, aclText(b.PermissionType, b.Principal, b.Host, b.Operation, b.ResourceType, b.ResourcePatternType, b.ResourceName))
	}
	r.await(slices.DeleteFunc(before, func(acl string) bool { return slices.Contains(acls, acl) }))
	slices.Sort(acls)
	return acls
}

// await returns when the server has exactly these ACLs. Kafka applies a change after it has answered.
func (r *run) await(want []string) {
	for range 1000 {
		if slices.Equal(want, r.list(anyACL())) {
			return
		}
		time.Sleep(30 * time.Millisecond)
	}
	require.Equal(r.t, want, r.list(anyACL()))
}

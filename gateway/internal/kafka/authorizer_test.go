//go:build !skiplong

package kafka

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/gateway/test/acltest"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestACLsDecideAsKafkasAuthorizer(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startSecuredWith(t, true)
		ours, kafkas := acltest.Run(t, e.root, e.franz), acltest.Recorded(t)
		require.Len(t, ours, len(kafkas))
		var acls []string
		counts := map[string]int{}
		for i, line := range kafkas {
			question, answer, _ := strings.Cut(line, ":")
			if strings.HasPrefix(question, "ACLs") {
				acls = strings.Fields(answer)
			}
			resource, isDecision := strings.CutPrefix(question, "may ")
			if !isDecision {
				assert.Equal(t, line, ours[i])
				continue
			}
			want, got := strings.Fields(answer), strings.Fields(strings.TrimPrefix(ours[i], question+":"))
			require.Len(t, got, len(want))
			for n := range want {
				d := decision{acls: acls}
				d.kind, d.name, _ = strings.Cut(resource, " ")
				d.request, d.kafka, _ = strings.Cut(want[n], "=")
				d.ours = strings.TrimPrefix(got[n], d.request+"=")
				verdict := d.verdict()
				counts[verdict]++
				if verdict == "" {
					t.Errorf("line %d, %s: %s gets %q, and %q from Kafka", i+1, resource, d.request, d.ours, d.kafka)
				}
			}
		}
		t.Log(counts)
	})
}

// decision has both servers' results of a request.
type decision struct {
	acls        []string
	kind, name  string
	request     string
	ours, kafka string
}

// verdict returns "equal", a documented reason for the difference, or "".
func (d decision) verdict() string {
	if d.ours == d.kafka {
		return "equal"
	}
	refused := slices.Contains([]string{"!topic", "!group", "!transactional_id", "!group_id_not_found"}, d.ours)
	denied := func(kind, operation string) bool { return d.has("deny", kind, d.name, operation) }
	may := func(kind, name, operation string) bool {
		return d.has("allow", kind, name, operation) && !d.has("deny", kind, name, operation)
	}
	switch d.request {
	case "Produce":
		if d.ours == "!topic" && d.kafka == "!transactional_id" && !may("topic", d.name, "write") {
			return "names the other missing ACL"
		}
	case "Metadata":
		if may("cluster", clusterResource, "create") && d.ours == withCreate(d.kafka) {
			return "reports Create on the cluster for each topic"
		}
	case "CreateTopics", "CreateNewTopic":
		if refused && denied("topic", "create") {
			return "Create is denied on the topic"
		}
	case "DeleteGroups", "DeleteShareGroup":
		readsOther := d.request == "DeleteShareGroup" || may("topic", "log", "read")
		if refused && !(readsOther && may("topic", d.name, "read")) {
			return "needs Read on the group's topics"
		}
	case "DescribeGroups", "DescribeLogDirs":
		if d.ours == d.withoutHiddenTopics(d.kafka) {
			return "omits topics without Describe"
		}
	}
	if refused && (denied(d.kind, "describe") || d.kind == "group" && denied("topic", "describe")) {
		return "Describe is denied"
	}
	return ""
}

// withCreate adds Create to the authorized operations that end the result of Metadata.
func withCreate(result string) string {
	start := strings.LastIndex(result, ":") + 1
	operations, err := strconv.ParseInt(result[start:], 16, 32)
	if err != nil {
		return result
	}
	return result[:start] + strconv.FormatInt(operations|1<<kmsg.ACLOperationCreate, 16)
}

func (d decision) withoutHiddenTopics(result string) string {
	hidden := func(item string) bool {
		isTopic := !strings.ContainsAny(item, ":!")
		described := d.has("allow", "topic", item, "describe", "read", "write", "delete", "alter") && !d.has("deny", "topic", item, "describe")
		return isTopic && !described
	}
	return strings.Join(slices.DeleteFunc(strings.Split(result, ","), hidden), ",")
}

// has reports whether an ACL of the user allows or denies one of the operations on a resource.
func (d decision) has(permission, kind, name string, operations ...string) bool {
	return slices.ContainsFunc(d.acls, func(acl string) bool {
		f := strings.Split(acl, "/")
		user, operation, on, patternType, pattern, host := f[1], f[2], f[3], f[4], f[5], f[6]
		applies := (user == "app" || user == "*") && (host == "*" || strings.HasPrefix(host, "127."))
		matches := pattern == name || pattern == "*"
		if patternType == "prefixed" {
			matches = strings.HasPrefix(name, pattern)
		}
		named := operation == "all" || slices.Contains(operations, operation)
		return f[0] == permission && applies && on == kind && matches && named
	})
}

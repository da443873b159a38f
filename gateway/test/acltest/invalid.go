package acltest

import (
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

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

package kafka

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/scram"
)

// Kafka's numbers for the SCRAM mechanisms, and its limit.
const (
	scramSHA256, scramSHA512 = 1, 2
	maxScramIterations       = 16384
)

var scramMechanisms = map[int8]string{scramSHA256: scram.Mechanism, scramSHA512: scram.Mechanism512}

var errDuplicateUser = refuse(kerr.DuplicateResource, "the request names the user twice")

type scramCredential = kmsg.DescribeUserSCRAMCredentialsResponseResultCredentialInfo

// scramCredentials returns, by user name, the SCRAM mechanisms for which each user has a password, with their iteration
// counts. It reads all pages from the broker and reserves their memory for the current request. A broker without
// authentication has no users.
func (c *conn) scramCredentials(ctx context.Context) (map[string][]scramCredential, error) {
	all := map[string][]scramCredential{}
	for after, more := "", c.broker.transport.NeedsAuth(); more; {
		var page access.ScramListReply
		if err := c.broker.ask(ctx, protocol.OpScramList, 0, "", &protocol.TopicList{After: after}, &page); err != nil {
			return nil, err
		}
		if err := c.request.reserveItems(ctx, len(page.Items), len(page.Items)*access.MaxPrincipal); err != nil {
			return nil, err
		}
		for _, u := range page.Items {
			both := []scramCredential{{Mechanism: scramSHA256, Iterations: int32(u.SHA256)}, {Mechanism: scramSHA512, Iterations: int32(u.SHA512)}}
			all[u.Name] = slices.DeleteFunc(both, func(c scramCredential) bool { return c.Iterations == 0 })
			after = u.Name
		}
		more = page.More && len(page.Items) > 0
	}
	return all, nil
}

// describeUserSCRAMCredentials lists the mechanisms and iteration counts of the named users' passwords, or of all users
// if none is named.
func (c *conn) describeUserSCRAMCredentials(ctx context.Context, q *kmsg.DescribeUserSCRAMCredentialsRequest, r *kmsg.DescribeUserSCRAMCredentialsResponse) error {
	all, err := c.scramCredentials(ctx)
	if err != nil {
		r.ErrorCode, r.ErrorMessage = accessError(err)
		return nil
	}
	var names []string
	for _, u := range q.Users {
		names = append(names, u.Name)
	}
	if names == nil {
		names = slices.Sorted(maps.Keys(all))
	}
	for name, twice := range distinct(names, func(name string) string { return name }) {
		out := kmsg.DescribeUserSCRAMCredentialsResponseResult{User: name}
		switch {
		case twice != nil:
			out.ErrorCode, out.ErrorMessage = accessError(errDuplicateUser)
		case all[name] == nil:
			out.ErrorCode, out.ErrorMessage = accessError(refuse(kerr.ResourceNotFound, "the user has no password"))
		default:
			out.CredentialInfos = all[name]
		}
		r.Results = append(r.Results, out)
	}
	return nil
}

// credentialChange is an entry of AlterUserScramCredentials.
type credentialChange struct {
	user      string
	mechanism int8
	upsertion *kmsg.AlterUserSCRAMCredentialsRequestUpsertion // nil for a deletion
}

// alterUserSCRAMCredentials sets and deletes the SCRAM credentials of users. A user who is named twice is refused, even
// for two mechanisms.
func (c *conn) alterUserSCRAMCredentials(ctx context.Context, q *kmsg.AlterUserSCRAMCredentialsRequest, r *kmsg.AlterUserSCRAMCredentialsResponse) error {
	var changes []credentialChange
	for _, d := range q.Deletions {
		changes = append(changes, credentialChange{d.Name, d.Mechanism, nil})
	}
	for _, u := range q.Upsertions {
		changes = append(changes, credentialChange{u.Name, u.Mechanism, &u})
	}
	// A change of the caller's own password ends its connection, so it comes last.
	if own := slices.IndexFunc(changes, func(change credentialChange) bool { return change.user == c.user }); own >= 0 {
		last := len(changes) - 1
		changes[own], changes[last] = changes[last], changes[own]
	}
	refused := c.broker.mayManage(ctx, rpc.PreflightOf(protocol.OpScramPut, 0, nil))
	for change, twice := range distinct(changes, func(change credentialChange) string { return change.user }) {
		if twice != nil {
			twice = errDuplicateUser
		}
		err := cmp.Or(refused, twice, ctx.Err())
		if err == nil {
			err = change.send(ctx, c.broker)
		}
		out := kmsg.AlterUserSCRAMCredentialsResponseResult{User: change.user}
		out.ErrorCode, out.ErrorMessage = accessError(err)
		r.Results = append(r.Results, out)
	}
	return nil
}

// send validates the change and sends it to the broker. A deletion is sent as a mechanism without keys.
func (c credentialChange) send(ctx context.Context, b *broker) error {
	if err := access.ValidUser(c.user); err != nil {
		return refuse(kerr.UnacceptableCredential, "%v", err)
	}
	keys := scram.Keys{Mechanism: scramMechanisms[c.mechanism]}
	if keys.Mechanism == "" {
		return refuse(kerr.UnsupportedSaslMechanism, "unknown SCRAM mechanism %d", c.mechanism)
	}
	if u := c.upsertion; u != nil {
		if u.Iterations < scram.MinIterations || u.Iterations > maxScramIterations {
			return refuse(kerr.UnacceptableCredential, "%d iterations, want %d to %d", u.Iterations, scram.MinIterations, maxScramIterations)
		}
		keys.Iterations, keys.Salt = uint32(u.Iterations), string(u.Salt)
		if err := keys.SetSalted(u.SaltedPassword); err != nil {
			return refuse(kerr.UnacceptableCredential, "%v", err)
		}
	}
	err := b.ask(ctx, protocol.OpScramPut, 0, c.user, (*access.ScramPut)(&keys), nil)
	if errors.Is(err, protocol.UnknownUser) {
		return refuse(kerr.ResourceNotFound, "%v", err)
	}
	return err
}

// describeClientQuotas lists none, because millrace has its own kinds of quota. kafka-configs.sh asks for them before it
// describes the credentials of users.
func (c *conn) describeClientQuotas(_ context.Context, _ *kmsg.DescribeClientQuotasRequest, r *kmsg.DescribeClientQuotasResponse) error {
	r.Entries = []kmsg.DescribeClientQuotasResponseEntry{} // null is only for errors
	return nil
}

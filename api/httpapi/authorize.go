package httpapi

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/auth/permission"
	"github.com/millrace-mq/millrace/broker/server/gate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// need is what a route requires of its caller before the query or the body is read. It follows from the path alone, and
// is never more than the server requires, which still authorizes each request that the handler makes.
type need struct {
	public  bool   // no credentials
	what    string // the operation, in refusals and the audit log
	rights  []neededRight
	settles bool // it settles jobs, so it is served even beyond its client's share of connections, and then disconnected

	// orElse admits a user who lacks the rights. The handler then decides what such a user may do.
	orElse *need
}

// neededRight is a right on the resource that name finds in the path. A nil name stands for any resource of the kind.
type neededRight struct {
	right protocol.Right
	on    access.Resource
	name  func(*http.Request) string
}

// pathValue returns a function that reads one wildcard, such as {topic}, from a request's path.
func pathValue(wildcard string) func(*http.Request) string {
	return func(r *http.Request) string { return r.PathValue(wildcard) }
}

var (
	noLogin = need{public: true}
	anyUser = need{}

	topicWriter  = need{what: "PRODUCE", rights: []neededRight{{protocol.RightWrite, access.ResourceTopic, pathValue("topic")}}}
	topicReader  = onTopic(protocol.OpSubscribe)
	someWriter   = need{what: protocol.OpTransact.String(), rights: []neededRight{{protocol.RightWrite, access.ResourceTopic, nil}}}
	queueReader  = onQueue(protocol.OpQueueSubscribe, protocol.RightRead)
	queueSettler = need{what: queueReader.what, rights: queueReader.rights, settles: true}

	// A caller can look up its own calls without the right to read the topic.
	queueCaller   = need{what: topicWriter.what, rights: append(slices.Clip(topicWriter.rights), neededRight{protocol.RightDescribe, access.ResourceGroup, pathValue("queue")})}
	queueAsker    = queueCaller.or(need{rights: slices.Concat(topicWriter.rights, topicReader.rights)})
	jobReader     = onTopic(protocol.OpJobLookup).or(queueCaller)
	someJobReader = onSomeTopic(protocol.OpJobLookup).or(need{rights: append(slices.Clip(someWriter.rights), neededRight{protocol.RightDescribe, access.ResourceGroup, nil})})

	// Running a schedule reads its message and publishes that.
	cronRunner = need{what: topicWriter.what, rights: slices.Concat(topicReader.rights, topicWriter.rights)}

	// A complete declaration that changes nothing only describes the topic.
	topicAlterer  = onTopic(protocol.OpTopicAlter)
	topicDeclarer = topicAlterer.or(onTopic(protocol.OpTopicDescribe))

	// Every route for dead letters first describes the default dead-letter topic.
	onDeadLetters = needOf(protocol.OpTopicDescribe, access.ResourceTopic, func(r *http.Request) string {
		return strings.TrimSuffix(r.PathValue("topic"), protocol.DeadLetterSuffix) + protocol.DeadLetterSuffix
	})
)

// or returns n that also admits a user who has what other requires.
func (n need) or(other need) need {
	n.orElse = &other
	return n
}

// needOf requires the right that the table of opcodes gives for op.
func needOf(op protocol.Opcode, on access.Resource, name func(*http.Request) string) need {
	return need{what: op.String(), rights: []neededRight{{op.Spec().Right, on, name}}}
}

func onTopic(op protocol.Opcode) need     { return needOf(op, access.ResourceTopic, pathValue("topic")) }
func onGroup(op protocol.Opcode) need     { return needOf(op, access.ResourceGroup, pathValue("group")) }
func onSomeTopic(op protocol.Opcode) need { return needOf(op, access.ResourceTopic, nil) }
func onSomeGroup(op protocol.Opcode) need { return needOf(op, access.ResourceGroup, nil) }
func onCluster(op protocol.Opcode) need   { return needOf(op, access.ResourceCluster, pathValue("")) }

// onQueue requires op's right on the topic, and another right on the queue.
func onQueue(op protocol.Opcode, right protocol.Right) need {
	n := onTopic(op)
	n.rights = append(n.rights, neededRight{right, access.ResourceGroup, pathValue("queue")})
	return n
}

// lacking checks a route's required rights against those of a user. It returns the first right that is missing, with
// the name of the topic or queue from the request's path, or nil if the user has them all.
func (n *need) lacking(view *auth.View, r *http.Request) (*neededRight, string) {
	if n.orElse != nil {
		if lacks, _ := n.orElse.lacking(view, r); lacks == nil {
			return nil, ""
		}
	}
	for i := range n.rights {
		one := &n.rights[i]
		// The path names no resource, so the right on any one is enough.
		if one.name == nil && !view.Some(one.on, one.right) {
			return one, ""
		}
		if one.name != nil && !view.Allows(one.on, one.name(r), one.right) {
			return one, one.name(r)
		}
	}
	return nil, ""
}

// view returns the caller's current rights, for the address that the request came from. It returns nil without an error
// if authentication is off or the route is public, and an error if the user or credential has since been removed.
func (x *exchange) view() (*auth.View, error) {
	if x.credential == nil {
		return nil, nil
	}
	if view := x.credential.view(x.options.Guard.Table()); view != nil {
		return view.From(x.clientHost()), nil
	}
	return nil, gate.Gone(x.credential.identity.User)
}

// authorize authenticates the request, counts its connection, and checks that its user has the rights that the route
// needs. Before it refuses, it brings this node's metadata up to date and checks again.
func (x *exchange) authorize(n *need) error {
	if n.public {
		return nil
	}
	if err := x.authenticate(); err != nil {
		return err
	}
	// A settlement is served even beyond the limit on connections, because it ends jobs and so reduces load.
	if err := x.admitConnection(); err != nil && !n.settles {
		return err
	}
	for refreshed := false; ; refreshed = true {
		view, err := x.view()
		// There is no view after an error, or with auth = off, where err is nil and all is allowed.
		if view == nil {
			return err
		}
		lacks, name := n.lacking(view, x.r)
		if lacks == nil {
			return nil
		}
		if refreshed {
			return x.deny(view, n.what, lacks, name)
		}
		// Another node may have granted the right a moment ago, so catch up and check once more.
		if _, err := x.currentHost(); err != nil {
			return err
		}
	}
}

// deny refuses a request for a missing right. It writes the refusal to the audit log, and returns it with a hint on how
// to grant the right. It also reads the request's body, so that a client that is still sending gets to see the
// response.
func (x *exchange) deny(view *auth.View, what string, lacks *neededRight, name string) error {
	user, on := view.User.Name, "any "+lacks.on.String()
	e := gate.Refusal(user, what, lacks.right, lacks.on, name)
	if lacks.on == access.ResourceCluster {
		on = "the cluster"
	} else if name != "" {
		on = fmt.Sprintf("%s %.*q", lacks.on, access.MaxPattern, name)
	}
	e.Hint = permission.Need{User: user, Host: x.clientHost(), Right: lacks.right, On: lacks.on, Name: name}.Hint(view)
	x.options.Guard.Audit(guard.Event{Kind: guard.AuditDenied, User: user, Peer: x.peer.addr.String(), What: what, On: on, Why: permission.AuditReason(e)})
	longestBody := int64(maxBatchBytes)
	if what == topicWriter.what {
		longestBody = longestLineOfAnyTopic
	}
	x.drain(longestBody)
	return e
}

// drain discards up to limit bytes of the body of a refused request, because many clients read no response before they
// have sent the whole body. A client that waits for 100 Continue has sent none.
func (x *exchange) drain(limit int64) {
	if x.r.Header.Get("Expect") == "" {
		_, _ = io.CopyN(io.Discard, x.r.Body, limit) // the refusal stands, however the body ends
	}
}

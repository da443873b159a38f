package gate

import (
	"fmt"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/message/accesswire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// certify authenticates the connection as the user whose certificate a gateway has verified. The gateway proves itself
// with a token, and the connection gets none of the gateway's own rights.
func (g *Gate) certify(data string) (reply access.AuthReply, wait time.Duration, err error) {
	token, name, _ := strings.Cut(data, " ")
	table := g.guard.Table()
	gateway, id := table.Token(token, g.site.Clock())
	if gateway == nil {
		return g.refuseNameless(accesswire.MechanismCertificate, &protocol.Error{Code: protocol.Unauthenticated, Detail: "the gateway's token is invalid"})
	}
	how := "certificate through " + gateway.Name
	identity := &Identity{User: name, gateway: gateway.Name, token: id}
	if identity.View(table) == nil {
		return reply, 0, g.auditFailure(how, name, &protocol.Error{Code: protocol.Unauthenticated,
			Detail: fmt.Sprintf("the common name %q is not a user that %s may log in", sanitize(name), gateway.Name),
			Hint:   "an admin can create the user and allow it: millrace acl add " + gateway.Name + " write certificate:USER"})
	}
	if err := g.admit(identity, table, how); err != nil {
		return reply, 0, err
	}
	return access.AuthReply{Done: true, User: name, Roles: g.view.User.Roles}, 0, nil
}

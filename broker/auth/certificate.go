package auth

import (
	"github.com/millrace-mq/millrace/internal/message/kafkaacl"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// MayCertify reports whether the user, a gateway, may log in a client as another user because of its certificate. A
// pattern does not cover users who can change the rules, or it would give the gateway every right.
func (v *View) MayCertify(client *View) bool {
	if client == nil || !v.Allows(access.ResourceCertificate, client.User.Name, protocol.RightWrite) {
		return false
	}
	named := v.scopes[access.ResourceCertificate].exact[client.User.Name].allow.Has(protocol.RightWrite)
	return named || v.admin || !client.changesRules()
}

func (v *View) changesRules() bool {
	return v.Allows(access.ResourceCluster, "", protocol.RightAdmin) || v.Operations(access.ResourceCluster, "")&kafkaacl.Alter != 0
}

package certs

import (
	"crypto/x509"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

func TestACommonNameIsNeverTakenForADistinguishedNameOrURI(t *testing.T) {
	ca := tlstest.NewAuthority(t, "ca")
	for name, identifies := range map[string]bool{"shop": true, "CN=shop,OU=live": false, "spiffe://example.org/shop": false} {
		table, _, err := auth.New([auth.SecretSize]byte{}).PutUser(name, &access.UserPut{What: access.UserNew}, 1)
		require.NoError(t, err)
		user, _ := ofChain([]*x509.Certificate{ca.Issue(name).Leaf}).Principal(table, nil)
		require.Equal(t, identifies, user == name, "the common name %s gives the user %s", name, user)
	}
}

package certtest

import (
	"crypto/x509"
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
)

func unit(name string) func(*x509.Certificate) {
	return func(c *x509.Certificate) { c.Subject.OrganizationalUnit = []string{name} }
}

func allow(principal string) access.Rule {
	return access.Rule{Name: principal, Pattern: "orders", Rights: access.KafkaACL | write}
}

func deny(principal string) access.Rule {
	r := allow(principal)
	r.Deny = true
	return r
}

func TestTheCommonNamesUserHasTheRulesOfTheDistinguishedName(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t, "")
		e.addUser("shop", 0)
		e.put(allow("CN=shop,OU=live"))
		live := e.clients(e.ca.Issue("shop", unit("live")))
		e.expect(true, live)
		e.expect(false, e.clients(e.ca.Issue("shop", unit("test"))))

		e.put(allow("shop"))
		e.put(deny("CN=shop,OU=live"))
		e.expect(false, live)
		e.expect(true, e.clients(e.ca.Issue("shop", unit("test"))))

		e.put(deny("CN=root,OU=test"))
		require.Error(t, e.kafka(e.ca.Issue("root", unit("test"))).try())
		require.Contains(t, e.log.String(), "would skip the rule: deny user CN=root,OU=test")
	})
}

func TestAGatewayThatSendsOnlyTheCommonNameIsRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t, "")
		e.addUser("shop", 0)
		as := upstream.Credentials{Token: e.token, ByCertificate: true, Certificate: certs.Certificate{CommonName: "shop"}}
		_, err := e.broker.Open(t.Context(), upstream.AnyNode, as)
		require.ErrorContains(t, err, "has not sent "+certs.Mechanism)
	})
}

func TestAKafkaPrincipalNeedsOnlyACLs(t *testing.T) {
	const id = "spiffe://example.org/ns/shop"
	for principal, change := range map[string]func(*x509.Certificate){
		"CN=shop,OU=x": unit("x"),
		id:             func(c *x509.Certificate) { c.Subject.CommonName, c.URIs = "", []*url.URL{must(url.Parse(id))} },
	} {
		testenv.Run(t, func(t *testing.T) {
			e := start(t, "")
			c := e.ca.Issue("shop", change)
			e.expect(false, e.clients(c))
			e.put(allow(principal))
			require.NoError(t, e.kafka(c).try())
			require.NoError(t, e.kafka(c, kgo.SASL(plain.Auth{User: "root", Pass: e.token}.AsMechanism())).try())
			require.ErrorContains(t, e.http(c, "").try(), "names no user")
			e.addUser(principal, 0)
			e.cluster.Settle()
			e.expect(true, e.clients(c))
			e.expect(false, e.clients(e.ca.Issue(principal)))
		})
	}
}

func TestMappingRulesChooseTheUser(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t, "RULE:^CN=(.*?),OU=live$/$1/L")
		e.put(allow("shop"))
		c := e.ca.Issue("Shop", unit("live"))
		require.NoError(t, e.kafka(c).try())
		e.addUser("shop", 0)
		clients := e.clients(c)
		e.expect(true, clients)
		e.expect(false, e.clients(e.ca.Issue("root", unit("test"))))
		e.put(deny("CN=Shop,OU=live"))
		e.expect(false, clients)
	})
}

package httpapi_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol/access"
)

func TestRulesWithAHostNeverTrustAProxy(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		viewer := s.as("viewer", password)
		require.NoError(t, s.admin.AddRules(t.Context(),
			access.Rule{Name: "viewer", Pattern: "near", Rights: access.AllRights, Host: "127.0.0.1"},
			access.Rule{Name: "viewer", Pattern: "far", Rights: access.AllRights, Host: "192.0.2.7"}))
		viewer.ok("POST /v1/topics/near/messages", "x")
		require.Contains(t, viewer.do("POST /v1/topics/far/messages", "x").problem(403, "DENIED", "").body, "acl add viewer write topic:far --host 127.0.0.1")

		proxied := viewer.with("X-Forwarded-For", "192.0.2.7")
		for _, topic := range []string{"near", "far"} {
			require.Contains(t, proxied.do("POST /v1/topics/"+topic+"/messages", "x").problem(403, "DENIED", "").body, "address is unknown")
		}
		require.NoError(t, s.admin.AddRules(t.Context(), access.Rule{Deny: true, Name: "viewer", Pattern: "near", Rights: access.AllRights, Host: "192.0.2.7"}))
		require.Contains(t, viewer.ok("GET /v1/topics").body, "near")
		require.NotContains(t, proxied.ok("GET /v1/topics").body, "near")
	})
}

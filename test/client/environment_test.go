package client_test

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

// The behavior suite connects every client with TLS and a login from the environment.

func TestAnEnvironmentWithOnlyAnAddressConnectsWithoutTLS(t *testing.T) {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "MILLRACE_") {
			t.Setenv(name, "")
		}
	}
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		t.Setenv("MILLRACE_ADDR", b.Addr())
		c, err := client.Open(t.Context(), "", client.FromEnvironment(), client.Dialer(b.Dial))
		require.NoError(t, err)
		defer c.Close()
		_, err = c.EnsureTopic(t.Context(), "t")
		require.NoError(t, err)
	})
}

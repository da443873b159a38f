package runbooks

import (
	"os"
	"path/filepath"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/textfile"
)

func (s *site) write(name string, content []byte) {
	require.NoError(s.t, os.MkdirAll(filepath.Dir(name), 0o700))
	require.NoError(s.t, os.WriteFile(name, content, 0o600))
}

// configure gives a machine a configuration file.
func (s *site) configure(machine int, keys string) {
	environment, err := os.ReadFile(s.path(machine, "environment"))
	require.NoError(s.t, err)
	s.write(s.path(machine, "environment"), append(environment, " MILLRACE_CONFIG=etc/millrace.conf"...))
	s.write(s.path(machine, "etc/millrace.conf"), []byte(keys))
}

// withSecret makes the nodes share a secret.
func withSecret(s *site) {
	for machine := 1; machine <= 3; machine++ {
		s.write(s.path(machine, "etc/cluster-secret"), []byte("the old shared secret\n"))
		s.configure(machine, "cluster.secret_file = etc/cluster-secret\n")
	}
}

// withAuthority gives the nodes the certificates of the directory prod, and the operator those of next.
func withAuthority(s *site) {
	for machine := 1; machine <= 3; machine++ {
		s.configure(machine, "")
	}
	s.run(`for dir in prod next; do millrace cluster prepare $dir mq1 mq2 mq3 --config-dir /etc/millrace; done
		cat prod/client/ca.crt next/client/ca.crt > both.crt
		for node in mq1 mq2 mq3; do
			cp prod/nodes/$node/* $node/etc
			grep tls prod/nodes/$node/millrace.conf | ssh $node 'cat > /etc/millrace/millrace.conf'
		done`)
	trust, err := textfile.ClientTLS(filepath.Join(s.dir, "both.crt"), "", "")
	require.NoError(s.t, err)
	s.environment, s.options = []string{"MILLRACE_TLS_CA=" + filepath.Join(s.dir, "both.crt")}, []client.Option{client.TLS(trust)}
}

package inspect

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Secrets are hidden in every output format, even in a damaged file, unless they are requested.
func TestDumpHidesPasswordHashes(t *testing.T) {
	var random [auth.SecretSize]byte
	copy(random[:], "secretsecretsecretsecretsecretsecret")
	put := access.UserPut{What: access.UserNew | access.UserPassword, Iterations: 4096, Salt: "saltsaltsaltsalt",
		StoredKey: "storedstoredstoredstoredstoredst", ServerKey: "serverserverserverserverserverse"}
	table, _, err := auth.New(random).PutUser("app", &put, 1)
	require.NoError(t, err)
	hash := bytes.Repeat([]byte("h"), 32)
	table, err = table.PutToken("app", &access.TokenPut{ID: "k1", Hash: string(hash)}, 1)
	require.NoError(t, err)
	body, err := table.Encode()
	require.NoError(t, err)
	dir := t.TempDir()
	disk, err := vfs.OS(dir)
	require.NoError(t, err)
	require.NoError(t, sealed.Write(disk, guard.File, guard.Kind, auth.Version, body))
	require.NoError(t, disk.Close())
	name := filepath.Join(dir, guard.File)
	secrets := []string{"736563726574", "73616c74", "73746f726564", "736572766572", "68686868"}
	for _, damaged := range []bool{false, true} {
		if damaged {
			all, err := os.ReadFile(name)
			require.NoError(t, err)
			require.NoError(t, os.WriteFile(name, all[:len(all)-len(all)/3], 0o600))
		}
		for _, form := range []cli.OutputForm{cli.OutputText, cli.OutputJSON} {
			for _, shown := range []bool{false, true} {
				var out bytes.Buffer
				c := &cli.Call{World: cli.World{Stdout: &out}, Output: form}
				err := Dump(t.Context(), c, name, Options{Secrets: shown})
				require.Equal(t, damaged, err != nil)
				require.Contains(t, out.String(), "app")
				for _, s := range secrets {
					if !shown {
						require.NotContains(t, out.String(), s)
					} else if !damaged {
						require.Contains(t, out.String(), s)
					}
				}
			}
		}
	}
}

package backup

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol"
)

func TestRestoresWarnOfExpiry(t *testing.T) {
	for name, id := range map[string]protocol.SettingID{"ttl": protocol.SettingTTL, "retention": protocol.SettingRetention} {
		testenv.Run(t, func(t *testing.T) {
			s := standaloneSite(t, nil)
			archive := s.deleted(1, protocol.Setting{ID: id, Value: 4000})
			testenv.Sleep(5 * time.Second)
			require.Contains(t, s.restored(archive, "orders"), "--set "+name)
			require.NotContains(t, s.restored(archive, "orders", "--as", "kept", "--set", name+"=0"), "--set")
			require.Contains(t, run(t.Context(), bytes.NewReader(archive), "restore", "-", t.TempDir()).stdout, "--set "+name)

			dir := t.TempDir()
			require.NotContains(t, run(t.Context(), bytes.NewReader(archive), "restore", "-", dir, "--set", name+"=0").stdout, "--set")
			require.NotContains(t, s.restored([]byte(run(t.Context(), nil, "backup", dir, "-").stdout), "orders", "--as", "saved"), "--set")
		})
	}
}

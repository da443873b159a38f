package testenv

import (
	"log/slog"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// This file gives a stopped broker a token that was created long ago.

// AddExpiringToken gives an existing user a token that is a year old and expires tomorrow.
func AddExpiringToken(t testing.TB, dataDir, user string) (token string) {
	check := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	disk, err := vfs.OS(dataDir)
	check(err)
	g, err := guard.Open(disk, time.Now().UnixNano, slog.New(slog.DiscardHandler))
	check(err)
	put, token := access.NewToken([8 + access.TokenBytes]byte{1}, time.Now().AddDate(0, 0, 1))
	check(g.Change(func(table *auth.Table) (*auth.Table, error) {
		return table.PutToken(user, &put, time.Now().AddDate(-1, 0, 0).UnixNano())
	}))
	check(disk.Close())
	return token
}

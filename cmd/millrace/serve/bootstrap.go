package serve

import (
	"crypto/rand"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/textfile"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
)

// firstAdmin is the user that cluster.admin_password_file creates.
const firstAdmin = "admin"

// createFirstAdmin creates the user admin with the password in cluster.admin_password_file, for a new cluster or an
// in-memory broker. It does nothing if an admin exists, or if there is no such file and auth is off. The caller has
// locked the data directory.
func createFirstAdmin(cfg *config.Config, bo *broker.Options) error {
	g, err := guard.Open(bo.FS, bo.Now, bo.Log)
	switch noFile := cfg.Cluster.AdminPasswordFile == "off"; {
	case err != nil:
		return err
	case hasAdmin(g) || noFile && !cfg.Security.AuthOn():
		return nil
	case noFile:
		return cli.WithCode(cli.ExitConfig, errors.New("auth = on, and there would be no admin: set cluster.admin_password_file"))
	}
	text, err := readConfigFile(cfg.Cluster.AdminPasswordFile)
	password := textfile.FirstLine(text)
	if err == nil {
		err = scram.CheckPassword(password)
	}
	if err != nil {
		return cli.WithCode(cli.ExitConfig, fmt.Errorf("cluster.admin_password_file: %w", err))
	}
	// Derive the keys for SCRAM-SHA-256 and SCRAM-SHA-512, each with its own salt.
	salt := make([]byte, scram.SaltSize)
	if _, err := rand.Read(salt); err != nil {
		return err
	}
	user := access.UserChange{New: true, Roles: new(access.RoleAdmin), Password: &password}
	request, err := user.Request(salt)
	if err != nil {
		return err
	}
	if _, err := rand.Read(salt); err != nil {
		return err
	}
	both, err := access.WithSHA512(request, password, salt)
	if err != nil {
		return err
	}
	return g.Change(func(t *auth.Table) (*auth.Table, error) {
		next, _, err := t.PutUser(firstAdmin, &request, bo.Now())
		if err != nil {
			return nil, err
		}
		return next.PutKeys(firstAdmin, scram.Keys(both.Keys), bo.Now())
	})
}

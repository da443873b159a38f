package serve

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/definitions"
	"github.com/millrace-mq/millrace/internal/textfile"
)

// readDevDefinitions reads the files of dev --apply, so that a mistake is reported before a broker starts. Without
// files, the result is nil.
func readDevDefinitions(ctx context.Context, c *cli.Call, cfg *config.Config, files cli.List) (*definitions.Set, error) {
	if len(files) == 0 {
		return nil, nil
	}
	if cfg.Security.AuthOn() && cfg.Cluster.AdminPasswordFile == "off" {
		return nil, cli.Usagef("dev: with authentication, --apply logs in as admin, and needs --cluster.admin_password_file")
	}
	set, err := definitions.Read(ctx, c, files...)
	if err != nil {
		return nil, err
	}
	if !cfg.Security.AuthOn() && set.DropUsers() {
		c.Notice("note: users and rights are not applied, because authentication is off")
	}
	return set, nil
}

// applyDevDefinitions applies a set, unless it is nil, to the broker that dev has started at addr.
func applyDevDefinitions(ctx context.Context, c *cli.Call, cfg *config.Config, set *definitions.Set, addr string) error {
	if set == nil {
		return nil
	}
	options := []client.Option{client.Name("millrace"), client.Routing(false)}
	if cfg.Security.AuthOn() {
		options = append(options, client.UserFile("admin", cfg.Cluster.AdminPasswordFile))
	}
	if cfg.Security.TLSOn() {
		options = append(options, client.TLSFunc(func() (*tls.Config, error) { return trustOwnCertificate(cfg) }))
	}
	cl, err := client.Open(ctx, addr, options...)
	if err != nil {
		return fmt.Errorf("dev: --apply: %w", err)
	}
	return errors.Join(set.Apply(ctx, c, cl, definitions.Options{Yes: true, Caller: definitions.Caller{Name: "admin"}}), cl.Close())
}

// trustOwnCertificate accepts only the broker's own certificate, whose names need not include the address that it
// listens on.
func trustOwnCertificate(cfg *config.Config) (*tls.Config, error) {
	own, err := textfile.LoadKeyPair(cfg.Security.Cert, cfg.Security.Key)
	if err != nil {
		return nil, err
	}
	verify := func(state tls.ConnectionState) error {
		if !bytes.Equal(state.PeerCertificates[0].Raw, own.Certificate[0]) {
			return errors.New("the broker has another certificate than tls.cert")
		}
		return nil
	}
	return &tls.Config{InsecureSkipVerify: true, VerifyConnection: verify}, nil
}

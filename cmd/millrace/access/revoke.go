package access

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"flag"
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/textfile"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// ACLRevoke is the command acl revoke.
var ACLRevoke = cli.Command{
	Name:    "acl revoke",
	Args:    "CERTIFICATE",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Revoke one client certificate",
	Help: "# What is revoked\n" +
		"CERTIFICATE is a PEM file, or the fingerprint that the audit log shows. In a file with a chain, only the client's " +
		"certificate is revoked. Revoking an authority revokes everything that it has signed.\n" +
		"Its connections end within seconds, on all nodes and gateways. Other certificates of the same user keep working. " +
		"The revocation is a deny rule, which acl ls shows and acl rm removes.\n" +
		"You cannot revoke the certificate with which you are connected, so connect with the new one to revoke the old one.",
	Examples: "millrace acl revoke " + certs.FingerprintPrefix + strings.Repeat("5e", sha256.Size) + " # or a PEM file",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		dir := dataDirFlag(fs)
		return func(ctx context.Context, c *cli.Call) error {
			fingerprint, err := fingerprintOf(c.Args[0])
			if err != nil {
				return cli.Usagef("%w", err)
			}
			r := access.Rule{Deny: true, Subject: access.SubjectEveryone, Resource: access.ResourceCertificate, Pattern: fingerprint,
				Rights: access.RightsOf(protocol.RightWrite)}
			return with(ctx, c, *dir, func(b accessStore) error { return addRule(ctx, c, b, r, false) })
		}
	},
}

// fingerprintOf returns the fingerprint of the certificate that acl revoke names, either directly or as a PEM file. In
// a file with a chain it chooses the one certificate that is not an authority, since revoking an authority would lock
// out all of its clients. An authority is revoked only if it is alone in the file.
func fingerprintOf(argument string) (string, error) {
	if digits, ok := strings.CutPrefix(strings.ToLower(argument), certs.FingerprintPrefix); ok {
		if hash, err := hex.DecodeString(digits); err != nil || len(hash) != sha256.Size {
			return "", fmt.Errorf("a fingerprint has %d hex digits after %s", 2*sha256.Size, certs.FingerprintPrefix)
		}
		return certs.FingerprintPrefix + digits, nil
	}
	text, err := textfile.ReadPEM(argument)
	if err != nil {
		return "", fmt.Errorf("neither a file nor a fingerprint that begins with %s: %w", certs.FingerprintPrefix, err)
	}
	var all, clients []*x509.Certificate
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		certificate, err := x509.ParseCertificate(block.Bytes)
		// Skip other blocks, such as a key. A damaged certificate is noticed below.
		if err != nil {
			continue
		}
		all = append(all, certificate)
		if !certificate.IsCA {
			clients = append(clients, certificate)
		}
	}
	switch {
	case len(all) != strings.Count(string(text), "-----BEGIN CERTIFICATE-----"):
		// A certificate could not be parsed. Fail, so that its authority is not revoked instead.
		return "", fmt.Errorf("%s has a damaged certificate", argument)
	case len(clients) == 1:
		return certs.Fingerprint(clients[0]), nil
	case len(all) == 1:
		return certs.Fingerprint(all[0]), nil
	}
	return "", fmt.Errorf("%s has %d certificates in PEM format; it must have one, or one with its authorities", argument, len(all))
}

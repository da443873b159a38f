package prepare

import (
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

const (
	clientAuthority = "authority/ca"
	peerAuthority   = "authority/peer-ca"
	secretFile      = "authority/cluster-secret"
	clientTrustFile = "client/ca.crt"
	passwordFile    = "client/admin-password"
	clientEnvFile   = "client/client.env"
	backupEnvFile   = "client/backup.env"

	// In the directory of a host.
	nodeConfigFile = "/millrace.conf"
	gatewayEnvFile = "/gateway.env"

	// peerName is in the certificate that each node presents to the others, so a new node changes no configuration.
	peerName = "millrace-node"
)

// loopbackNames let a command on a node, or behind a forwarded port, verify that node.
var loopbackNames = []string{"localhost", "127.0.0.1", "::1"}

// writer decides which files a command writes.
type writer struct {
	plan         cluster
	now, expires time.Time
	files        *fileSet
	warnings     []string
	signed       bool // at least one certificate

	forClients, forPeers authority
	secret               string
}

func newWriter(c *cli.Call, plan cluster, validity time.Duration) (*writer, error) {
	if validity <= 0 {
		return nil, cli.Usagef("--expires must be above 0")
	}
	root, err := filepath.Abs(c.Args[0])
	now := c.Now().UTC().Truncate(time.Second)
	return &writer{plan: plan, now: now, expires: now.Add(validity), files: &fileSet{root: root}}, err
}

// found adds all files of a new cluster, for cluster prepare: a secret, one certificate authority for clients and one
// for nodes, the admin's password, and then the files of each host or of the Helm release. The directory must be empty,
// and gets a .gitignore to keep the keys out of version control.
func (w *writer) found() error {
	if err := w.files.requireEmpty("."); err != nil {
		return fmt.Errorf("%w; to add a node or renew certificates, use millrace cluster issue", err)
	}
	w.files.create(".gitignore", "*\n")
	w.files.create(secretFile, rand.Text()+rand.Text()+"\n")
	if err := createAuthority(w.files, clientAuthority, "millrace CA", w.now); err != nil {
		return err
	}
	if err := createAuthority(w.files, peerAuthority, "millrace peer CA", w.now); err != nil {
		return err
	}
	if err := w.readAuthorities(); err != nil {
		return err
	}
	password := rand.Text() + "\n"
	w.files.create(passwordFile, password)
	w.files.create(clientTrustFile, w.forClients.encoded())
	if w.plan.Release != nil {
		w.addRelease(password)
	} else {
		w.addClientFiles()
		w.files.create(w.plan.Nodes[0].Dir+"/admin-password", password) // only the first node can found the cluster
	}
	return w.addSince(cluster{}, false)
}

// extend adds the files of the hosts that the earlier plan before lacks, for cluster issue. With renew it also renews
// the existing certificates.
func (w *writer) extend(before cluster, renew, keepLifetime bool) error {
	if err := w.readAuthorities(); err != nil {
		return err
	}
	if keepLifetime {
		w.keepLifetime(before)
	}
	if err := w.updateExisting(before); err != nil {
		return err
	}
	return w.addSince(before, renew)
}

// keepLifetime gives new certificates the lifetime of the first existing one that the cluster's authorities have signed.
// Without one, the default stays.
func (w *writer) keepLifetime(before cluster) {
	for _, pair := range w.keyPairs(before) {
		old, err := readCertificate(w.files, pair.base+".crt")
		if err == nil && old.CheckSignatureFrom(pair.issuer.certificate) == nil {
			w.expires = w.now.Add(old.NotAfter.Sub(old.NotBefore) - backdating)
			return
		}
	}
}

// readAuthorities loads what new hosts need from the prepared directory: the two certificate authorities, and the
// cluster's secret.
func (w *writer) readAuthorities() (err error) {
	if w.forClients, err = readAuthority(w.files, clientAuthority); err != nil {
		return err
	}
	if w.forPeers, err = readAuthority(w.files, peerAuthority); err != nil {
		return err
	}
	secret, err := w.files.read(secretFile)
	w.secret = string(secret)
	return err
}

// addSince adds the files of the nodes and gateways that the plan has and the earlier plan before lacks. With renew, it
// also renews the existing certificates. The plan's own file comes last, so it lists only complete directories.
func (w *writer) addSince(before cluster, renew bool) error {
	nodes, gateways := w.plan.Nodes[len(before.Nodes):], w.plan.Gateways[len(before.Gateways):]
	for _, h := range slices.Concat(nodes, gateways) {
		if err := w.files.requireEmpty(h.Dir); err != nil {
			return err
		}
	}
	bootstrap := len(before.Nodes) == 0
	for _, h := range nodes {
		w.addNode(h, bootstrap)
	}
	for _, h := range gateways {
		if err := w.addGateway(h); err != nil {
			return err
		}
	}
	// Issue the certificates that are new, and with renew also the existing ones.
	existing := w.keyPairs(before)
	for _, pair := range w.keyPairs(w.plan) {
		var err error
		if !slices.ContainsFunc(existing, func(old keyPair) bool { return old.base == pair.base }) {
			err = w.issue(pair)
		} else if renew {
			err = w.renew(pair)
		}
		if err != nil {
			return err
		}
	}
	if w.plan.Release != nil {
		if err := w.addCertificateSecrets(); err != nil {
			return err
		}
	}
	text, err := json.MarshalIndent(w.plan, "", "  ")
	w.files.replace(planFile, string(text)+"\n")
	return err
}

// keyPair describes the files base.crt and base.key.
type keyPair struct {
	base   string
	issuer authority
	names  []string
}

// keyPairs lists the certificates that a cluster needs: one for the clients of each node and gateway, and one for each
// node's peers. A Kubernetes release has its own list.
func (w *writer) keyPairs(c cluster) (pairs []keyPair) {
	if c.Release != nil {
		return w.releaseKeyPairs()
	}
	for _, h := range c.Nodes {
		pairs = append(pairs, w.serverKeyPair(h.Dir, h.Name), keyPair{h.Dir + "/peer", w.forPeers, []string{h.Name, peerName}})
	}
	for _, h := range c.Gateways {
		pairs = append(pairs, w.serverKeyPair(h.Dir, h.Name))
	}
	return pairs
}

// serverKeyPair is what a node or a gateway presents to clients.
func (w *writer) serverKeyPair(dir string, names ...string) keyPair {
	return keyPair{dir + "/tls", w.forClients, slices.Concat(names, w.plan.Names, loopbackNames)}
}

// issue adds a new key and its certificate to the files, and warns if the cluster would not trust that certificate.
func (w *writer) issue(pair keyPair) error {
	key, encodedKey, err := newKey()
	if err != nil {
		return err
	}
	certificate, err := pair.issuer.sign(key.Public(), pair.names, w.now, w.expires)
	if err != nil {
		return err
	}
	w.files.create(pair.base+".key", encodedKey)
	w.files.create(pair.base+".crt", certificate)
	w.signed = true
	return w.warnIfUntrusted(pair)
}

// warnIfUntrusted warns if a new certificate would be refused, because the operator has since moved the cluster to
// another authority. It verifies a certificate for clients against the clients' trust file, and one for peers against
// that of each node.
func (w *writer) warnIfUntrusted(pair keyPair) error {
	certificate, err := readCertificate(w.files, pair.base+".crt")
	if err != nil {
		return err
	}
	trustFiles := []string{clientTrustFile}
	advice := "replace it and its key with those from your authority"
	if pair.issuer.certificate == w.forPeers.certificate {
		trustFiles = nil
		for _, h := range w.plan.Nodes {
			trustFiles = append(trustFiles, h.Dir+"/peer-ca.crt")
		}
		advice += ", and copy peer-ca.crt and cluster.tls_names from a running node"
	}
	for _, name := range trustFiles {
		text, err := w.files.read(name)
		if errors.Is(err, fs.ErrNotExist) { // it may have been moved to its host
			continue
		} else if err != nil {
			return err
		}
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(text)
		if _, err := certificate.Verify(x509.VerifyOptions{Roots: roots, CurrentTime: w.now}); err != nil {
			w.warnings = append(w.warnings, fmt.Sprintf("%s.crt is not trusted by %s; %s", pair.base, name, advice))
			break
		}
	}
	return nil
}

// renew replaces a certificate with a new one for the same key, so that a host never has a certificate and a key that
// do not match. A certificate that is missing, or that another authority issued, is skipped with a warning.
func (w *writer) renew(pair keyPair) error {
	name := pair.base + ".crt"
	old, err := readCertificate(w.files, name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		w.warnings = append(w.warnings, name+" is missing, and was not renewed; if its host is in use, copy the file from there and repeat")
		return nil
	case err != nil:
		return err
	case old.CheckSignatureFrom(pair.issuer.certificate) != nil:
		w.warnings = append(w.warnings, name+" is from another authority, and was not renewed; it expires on "+old.NotAfter.Format(time.DateOnly))
		return nil
	}
	certificate, err := pair.issuer.sign(old.PublicKey, pair.names, w.now, w.expires)
	if err != nil {
		return err
	}
	w.files.replace(name, certificate)
	w.signed = true
	return nil
}

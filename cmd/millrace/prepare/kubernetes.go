package prepare

import (
	"encoding/base64"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

// release is an installation of the Helm chart.
type release struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"` // of its StatefulSet and client Service
	Domain    string `json:"domain"`
}

// The directories of a release's certificates. Each becomes the Secret NAME-DIRECTORY.
const (
	nodesDir    = "tls"
	peersDir    = "peer-tls"
	gatewaysDir = "gateway-tls"
)

var releasePattern = regexp.MustCompile(`^([a-z0-9][-a-z0-9]{0,62})/([a-z][-a-z0-9]{0,51})$`)

// parseRelease parses the value of --kubernetes, NAMESPACE/NAME. It derives the name of the Kubernetes objects as the
// Helm chart does, because the certificates must be valid for those DNS names.
func parseRelease(text, domain string) (r *release, err error) {
	parts := releasePattern.FindStringSubmatch(text)
	if parts == nil {
		return nil, cli.Usagef("--kubernetes takes a namespace and the name of a release, such as default/millrace, not %q", text)
	}
	r = &release{Namespace: parts[1], Name: parts[2]}
	if !strings.Contains(r.Name, "millrace") { // as in the chart
		r.Name += "-millrace"
	}
	r.Domain, err = parseName(domain)
	return r, err
}

// serviceNames returns the DNS names of a Service, and a wildcard for its pods.
func (r *release) serviceNames(suffix string) []string {
	service := r.Name + suffix
	qualified := service + "." + r.Namespace
	full := qualified + ".svc." + r.Domain
	return []string{service, qualified, qualified + ".svc", full, "*." + full}
}

// releaseKeyPairs lists the three certificates of a Helm release: for the clients of the nodes, for the clients of the
// gateways, and for the nodes among themselves. All pods of a kind share one, so scaling needs no new certificate.
func (w *writer) releaseKeyPairs() []keyPair {
	r := w.plan.Release
	return []keyPair{
		w.serverKeyPair(nodesDir, slices.Concat(r.serviceNames(""), r.serviceNames("-nodes"))...),
		w.serverKeyPair(gatewaysDir, r.serviceNames("-gateway")...),
		{peersDir + "/tls", w.forPeers, []string{peerName}},
	}
}

// addRelease adds the files of a Helm release that are written only once: the authorities' certificates, the command
// line's environment, the Secret with the cluster secret and the admin's password, and the chart's values.
func (w *writer) addRelease(password string) {
	r := w.plan.Release
	for _, pair := range w.releaseKeyPairs() {
		w.files.create(path.Dir(pair.base)+"/ca.crt", pair.issuer.encoded())
	}
	forwarded := host{Name: "localhost", Port: defaultNodePort} // by kubectl port-forward
	w.files.create(clientEnvFile, clientEnvironment([]host{forwarded}, w.files.path))
	w.files.create("secret.yaml", r.secret(r.Name, "Opaque", map[string][]byte{"cluster-secret": []byte(w.secret), "admin-password": []byte(password)}))

	var values strings.Builder
	fmt.Fprintf(&values, "clusterDomain: %q\ntls:\n", r.Domain)
	fmt.Fprintf(&values, "  secretName: %s-%s\n", r.Name, nodesDir)
	fmt.Fprintf(&values, "  peerSecretName: %s-%s\n", r.Name, peersDir)
	fmt.Fprintf(&values, "  gatewaySecretName: %s-%s\n", r.Name, gatewaysDir)
	values.WriteString("api:\n  enabled: true\n")
	if names := withoutIPAddresses(w.plan.Names); len(names) > 0 {
		fmt.Fprintf(&values, "  hosts: [\"%s\"]\n", strings.Join(names, `", "`))
	}
	w.files.create("values.yaml", values.String())
}

// addCertificateSecrets adds certificates.yaml, which has a Kubernetes Secret for each of the release's three
// certificates. It is written anew by every command, so that it includes renewed certificates.
func (w *writer) addCertificateSecrets() (err error) {
	r := w.plan.Release
	var documents []string
	for _, dir := range []string{nodesDir, peersDir, gatewaysDir} {
		data := map[string][]byte{}
		for _, key := range []string{"ca.crt", "tls.crt", "tls.key"} {
			if data[key], err = w.files.read(dir + "/" + key); err != nil {
				return err
			}
		}
		documents = append(documents, r.secret(r.Name+"-"+dir, "kubernetes.io/tls", data))
	}
	w.files.replace("certificates.yaml", strings.Join(documents, "---\n"))
	return nil
}

const secretHeader = `apiVersion: v1
kind: Secret
metadata:
  name: %q
  namespace: %q
type: %s
data:
`

func (r *release) secret(name, kind string, data map[string][]byte) string {
	var text strings.Builder
	fmt.Fprintf(&text, secretHeader, name, r.Namespace, kind)
	for _, key := range slices.Sorted(maps.Keys(data)) {
		fmt.Fprintf(&text, "  %s: %q\n", key, base64.StdEncoding.EncodeToString(data[key]))
	}
	return text.String()
}

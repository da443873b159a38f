//go:build kubernetes

package deploy

import (
	"bytes"
	"crypto/tls"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestKubernetes follows the manual on a real Kubernetes. Each step can run alone. It then installs a cluster first, as
// it does after a step that has failed.
func TestKubernetes(t *testing.T) {
	startKubernetes(t)
	startS3(t)
	importImage(t, builds+"/"+previous+"/image.tar")
	importImage(t, builds+"/"+current+"/image.tar")
	o := &operator{dir: t.TempDir()}
	o.use(t, current)

	for _, step := range []struct {
		name     string
		installs bool
		run      func(*testing.T)
	}{
		{"upgrade", true, o.upgradeFromThePreviousRelease},
		{"install", true, o.installAndOperate},
		{"apply", false, o.applyAFile},
		{"update", false, o.updateThePods},
		{"renew", false, o.renewTheCertificates},
		{"volume", false, o.replaceAVolume},
		{"scale", false, o.scaleBothWays},
		{"kafka", false, o.runGatewaysInTheNodes},
		{"reinstall", false, o.installAgain},
		{"restore", false, o.restoreABackup},
		{"mtls", false, o.requireClientCertificates},
	} {
		t.Run(step.name, func(t *testing.T) {
			t.Cleanup(func() {
				if o.running = !t.Failed(); t.Failed() {
					o.describe(t)
				}
			})
			if !step.installs && !o.running {
				o.install(t, current)
			}
			step.run(t)
		})
	}
}

func (o *operator) upgradeFromThePreviousRelease(t *testing.T) {
	o.install(t, previous)
	o.use(t, current)
	o.sh(t, "docker build -t registry.example.com/millrace:2")
	commands := manual(t, "upgrade.md", "With Helm")
	require.Len(t, commands, 3)
	hold, rollBack, complete := commands[0], commands[1], commands[2]
	o.underLoad(t, func() {
		old := o.sh(t, "kubectl exec millrace-0 -- /millrace --version")
		o.sh(t, hold)
		require.EqualValues(t, "held", o.requireCluster(t, 3).Upgrade)
		require.NotEqual(t, old, o.sh(t, "kubectl exec millrace-0 -- /millrace --version"))
		o.sh(t, rollBack)
		require.Equal(t, old, o.sh(t, "kubectl exec millrace-0 -- /millrace --version"))
		o.sh(t, hold)
		o.sh(t, complete)
		eventually(t, "the upgrade to complete", func() bool { return o.requireCluster(t, 3).Upgrade == "complete" })
	})
}

func (o *operator) installAndOperate(t *testing.T) {
	o.install(t, current)
	o.underLoad(t, func() {
		before := processes(t)
		// The API server checks the policies. This Kubernetes has no network plugin that enforces them.
		o.upgrade(t, "--set networkPolicy.enabled=true,networkPolicy.limitEgress=true")
		require.Equal(t, before, processes(t))
		o.requireCluster(t, 3)
		for _, command := range []string{"health", "health --ready", "reload"} {
			o.millrace(t, command)
		}
	})
}

func (o *operator) applyAFile(t *testing.T) {
	define := func(retention string) {
		require.NoError(t, os.WriteFile(o.dir+"/shop.conf", []byte("[topic refunds]\nretention = "+retention+"\n"), 0o600))
	}
	apply := manual(t, "deployment.md", "Apply topics and rights")[0]
	define("30d")
	o.sh(t, apply)
	require.Contains(t, o.millrace(t, "topics show refunds"), "30d")

	define("3d")
	out, err := o.try(t, apply)
	require.Error(t, err, "less retention needs --yes")
	require.Contains(t, out, "--yes", "helm shows the log of the Job")
	require.Contains(t, o.millrace(t, "topics show refunds"), "30d")
	o.upgrade(t, "--set-file apply.file=shop.conf --set 'apply.args={--yes}'")
	require.Contains(t, o.millrace(t, "topics show refunds"), "3d")
}

func (o *operator) updateThePods(t *testing.T) {
	o.sh(t, "docker build -t registry.example.com/millrace:2")
	o.underLoad(t, func() {
		o.follow(t, "deployment.md", "Update the pods")
		require.Equal(t, strings.Repeat("registry.example.com/millrace:2\n", 3), nodePods(t, "{.spec.containers[0].image}"))
		logStartTimes(t)
	})
}

func (o *operator) renewTheCertificates(t *testing.T) {
	o.underLoad(t, func() {
		before, old := processes(t), read(t, o.dir+"/prod/tls/tls.crt")
		o.follow(t, "deployment.md", "Renew the certificates")
		require.NotEqual(t, old, read(t, o.dir+"/prod/tls/tls.crt"))
		for i := range 3 {
			o.awaitCertificate(t, fmt.Sprintf("millrace-%d.millrace-nodes:7654", i), "tls")
			o.awaitCertificate(t, fmt.Sprintf("millrace-%d.millrace-nodes:7656", i), "peer-tls")
		}
		for i := range 2 {
			o.awaitCertificate(t, fmt.Sprintf("millrace-gateway-%d.millrace-gateway:9092", i), "gateway-tls")
		}
		require.Equal(t, before, processes(t))
	})
}

// awaitCertificate waits until a pod presents the certificate in a directory of cluster prepare.
func (o *operator) awaitCertificate(t *testing.T, addr, dir string) {
	want, _ := pem.Decode([]byte(read(t, o.dir+"/prod/"+dir+"/tls.crt")))
	own, err := tls.LoadX509KeyPair(o.dir+"/prod/"+dir+"/tls.crt", o.dir+"/prod/"+dir+"/tls.key")
	require.NoError(t, err)
	config := &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{own}} // the certificate is compared below
	eventually(t, "the new certificate at "+addr, func() bool {
		conn, err := tls.DialWithDialer(&net.Dialer{Timeout: 5 * time.Second}, "tcp", addr, config)
		if err != nil {
			return false
		}
		defer conn.Close()
		return bytes.Equal(want.Bytes, conn.ConnectionState().PeerCertificates[0].Raw)
	})
}

func (o *operator) replaceAVolume(t *testing.T) {
	volume := func() string { return o.sh(t, "kubectl get pvc data-millrace-1 -o jsonpath={.spec.volumeName}") }
	o.underLoad(t, func() {
		old := volume()
		o.follow(t, "deployment.md", "Replace a pod's volume")
		require.NotEqual(t, old, volume())
		logStartTimes(t)
		o.requireCluster(t, 3)
		o.millrace(t, "cluster verify")
	})
}

func (o *operator) scaleBothWays(t *testing.T) {
	o.underLoad(t, func() {
		before := processes(t)
		o.follow(t, "deployment.md", "Scale up")
		o.requireCluster(t, 5)
		logStartTimes(t)

		fiveToFour := manual(t, "deployment.md", "Scale down")[0]
		_, withoutRemoval, _ := strings.Cut(fiveToFour, "\n")
		out, err := o.try(t, withoutRemoval)
		require.Error(t, err, out)
		require.Contains(t, out, "the cluster has 5 members, and only 4 would stay")
		o.requireCluster(t, 5)

		o.sh(t, fiveToFour)
		o.requireCluster(t, 4)
		o.sh(t, strings.NewReplacer("millrace-4", "millrace-3", "=4", "=3").Replace(fiveToFour))
		o.requireCluster(t, 3)
		require.Equal(t, before, processes(t))
	})
}

func (o *operator) installAgain(t *testing.T) {
	o.underLoad(t, func() {})
	id := o.requireCluster(t, 3).Cluster
	o.follow(t, "deployment.md", "Install again")
	logStartTimes(t)
	require.Equal(t, id, o.requireCluster(t, 3).Cluster)
	o.underLoad(t, func() {})
}

// s3Environment has what a client needs to reach the server of startS3, which takes its only user from it.
var s3Environment = []string{"AWS_ENDPOINT_URL=http://" + machineAddr + ":8333", "AWS_REGION=eu-west-1",
	"AWS_ACCESS_KEY_ID=test", "AWS_SECRET_ACCESS_KEY=only-for-this-test", "AWS_EC2_METADATA_DISABLED=true"}

// startS3 runs SeaweedFS outside Kubernetes.
func startS3(t *testing.T) {
	for _, variable := range s3Environment {
		name, value, _ := strings.Cut(variable, "=")
		t.Setenv(name, value)
	}
	daemon(t, "weed", "server", "-s3", "-dir=.", "-ip="+machineAddr, "-master.peers=none", "-master.telemetry=false",
		"-master.volumeSizeLimitMB=64", "-volume.max=32", "-volume.minFreeSpace=0", "-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock")
	eventually(t, "the bucket", func() bool {
		return succeeds("curl", "-q", "--noproxy", "*", "-fsS", "-X", "POST", "http://"+machineAddr+":8888/buckets/backups/")
	})
}

func (o *operator) restoreABackup(t *testing.T) {
	createSecret := "kubectl create secret generic aws --from-literal=" + strings.Join(s3Environment, " --from-literal=")
	o.sh(t, createSecret)
	o.underLoad(t, func() { o.follow(t, "backup.md", "Run it as a service") })
	stopped := time.Now()
	eventually(t, "a point with every message", func() bool {
		// Verification fails until the newest point is from after the last publish.
		age := time.Since(stopped).Truncate(time.Second)
		_, err := o.try(t, fmt.Sprint("millrace-gateway backups verify s3://backups/production --max-age ", age))
		return age > 0 && err == nil
	})
	commands := manual(t, "backup.md", "Restore on Kubernetes")
	require.Len(t, commands, 2)
	topic, cluster := commands[0], commands[1]

	o.sh(t, strings.ReplaceAll(topic, "orders", loadTopic))
	o.requireConfirmed(t, loadTopic+".restored")

	out, err := o.try(t, "helm upgrade millrace deploy/helm/millrace --reuse-values --set restore.store=s3://backups/production")
	require.Error(t, err)
	require.Contains(t, out, "restores only into a new installation")

	old := o.requireCluster(t, 3).Cluster
	o.destroy(t)
	o.sh(t, createSecret)
	_, err = o.try(t, strings.ReplaceAll(cluster, "backups/production", "backups/missing"))
	require.Error(t, err)
	out, err = o.try(t, "helm upgrade millrace deploy/helm/millrace --reuse-values --set restore.store=")
	require.Error(t, err)
	require.Contains(t, out, "millrace-restore has not completed")
	o.sh(t, "helm uninstall millrace --wait")

	o.sh(t, cluster)
	require.NotEqual(t, old, o.requireCluster(t, 3).Cluster)
	o.upgrade(t, "--set gateway.enabled=true")
	o.underLoad(t, func() {})
}

// requireClientCertificates comes last, because the clients of the other steps have no certificates.
func (o *operator) requireClientCertificates(t *testing.T) {
	o.sh(t, `openssl req -x509 -noenc -newkey ed25519 -subj /CN=pods -keyout pods.key -out pods.crt
		kubectl create secret generic clients --from-file=ca.crt=pods.crt --from-file=tls.crt=pods.crt --from-file=tls.key=pods.key
		echo '[topic mutual]' > mutual.conf`)
	o.upgrade(t, "--set tls.clientSecretName=clients,tls.clientCASecretName=clients,tls.gatewayClientCASecretName=clients --set-file apply.file=mutual.conf")
	require.Contains(t, o.millrace(t, "topics ls"), "mutual")

	certificate := []string{"--tls-cert", o.dir + "/pods.crt", "--tls-key", o.dir + "/pods.key"}
	native := []string{"topics", "ls", "--addr=millrace:7654", "--tls-ca=" + o.authority(), "--token-file=" + o.dir + "/token"}
	program := absolute(t, builds, current, "bin/millrace")
	require.Contains(t, run(t, program, append(native, certificate...)...), "mutual")
	require.False(t, succeeds(program, native...))

	certificate = []string{"-X", "ssl.certificate.location=" + o.dir + "/pods.crt", "-X", "ssl.key.location=" + o.dir + "/pods.key"}
	kafka := []string{"-L", "-b", "millrace-gateway:9092", "-X", "security.protocol=sasl_ssl", "-X", "ssl.ca.location=" + o.authority(),
		"-X", "sasl.mechanism=PLAIN", "-X", "sasl.username=admin", "-X", "sasl.password=" + o.password(t)}
	eventually(t, "a gateway", func() bool { return succeeds("kcat", append(kafka, certificate...)...) })
	require.False(t, succeeds("kcat", kafka...))
}

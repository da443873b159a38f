// Package deploy runs real brokers with the arguments, environment and files that the Helm chart, the Compose
// file and the systemd drop-in give them. It needs root, helm and docker-compose, but no Kubernetes, Docker engine
// or running systemd: the tests build their own containers from Linux namespaces. Run it with make deploy-test.
// make release-test runs its tests of the archive, the Debian package and the image, and make kubernetes-test runs the
// chart on a real Kubernetes.
package deploy

# What the commands of the manual need on the test's Kubernetes, which has one small machine and no registry.

# docker build gives the requested name to the imported image millrace:$RELEASE, so nothing is left to push.
docker() {
  [ "$1" = build ] || return 0
  while [ "$1" != -t ]; do shift; done
  ctr -n k8s.io images tag --force "docker.io/library/millrace:$RELEASE" "$2"
}

helm() {
  if [ "$1" = install ]; then
    set -- "$@" --set antiAffinity=preferred,resources.requests.cpu=10m,gateway.resources.requests.cpu=10m
  fi
  command helm "$@"
}

# The manual leaves kubectl port-forward running in another terminal.
kubectl() {
  if [ "$1" != port-forward ]; then
    command kubectl "$@"
    return
  fi
  coproc forward { exec kubectl "$@"; }
  trap 'kill $forward_PID' EXIT
  read -r -u "${forward[0]}" # it is listening
}

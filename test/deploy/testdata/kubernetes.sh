#!/usr/bin/env bash
# Runs the test binary of make kubernetes-test with control groups, a host name and a temporary directory of its own,
# and removes them afterwards, also if the test is interrupted. TestMain adds the other namespaces.
set -euo pipefail

export TEST_CGROUPS="blkio cpu cpuacct cpuset devices freezer memory pids systemd"
for controller in $TEST_CGROUPS; do
  if [ ! -w "/sys/fs/cgroup/$controller/cgroup.procs" ]; then
    echo "this test needs root, and control groups of version 1: cannot write to /sys/fs/cgroup/$controller" >&2
    exit 1
  fi
done

TMPDIR=$(mktemp -d)
export TMPDIR
groups=()

clean_up() {
  for group in "${groups[@]}"; do
    # The kernel ends the processes of the test's namespace in the background.
    for _ in {1..100}; do
      if find "$group" -depth -type d -delete 2> /dev/null; then continue 2; fi
      sleep 0.1
    done
    echo "cannot remove $group" >&2
  done
  rm -rf --one-file-system "$TMPDIR"
}
trap clean_up EXIT

for controller in $TEST_CGROUPS; do
  own=$(awk -F : -v name="$controller" '$2 ~ "(^|[,=])" name "(,|$)" { print $3 }' /proc/self/cgroup)
  group=/sys/fs/cgroup/$controller$own/millrace-test-$$
  [ ! -d "$group" ] || continue # two controllers can share a hierarchy
  mkdir "$group"
  groups+=("$group")
  if [ "$controller" = cpuset ]; then
    cat "$group/../cpuset.cpus" > "$group/cpuset.cpus"
    cat "$group/../cpuset.mems" > "$group/cpuset.mems"
  fi
done

(
  for group in "${groups[@]}"; do
    echo $BASHPID > "$group/cgroup.procs"
  done
  exec unshare --cgroup --uts "$@"
) &
test=$!
trap 'kill -KILL $test' INT TERM
wait $test

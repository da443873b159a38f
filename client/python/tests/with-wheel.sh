#!/usr/bin/env bash
# Installs the wheel beside Django, and runs the tests that need pytest. The broker and the gateway must be on PATH.
# Arguments go to pytest.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")"
tools=$PWD/../../../bin/tools
dir=$(mktemp -d)
trap 'wait; rm -rf "$dir"' EXIT

"$tools/.python/bin/python3" -m build -q --wheel --no-isolation --outdir "$dir" ..

# test_with ENVIRONMENT ARGUMENT... runs pytest with the libraries of an environment that .ci/tools has installed.
test_with() {
  local python=$tools/$1/bin/python3 env=$dir/$1
  "$python" -m venv --without-pip "$env"
  "$python" -c 'import sysconfig; print(sysconfig.get_path("purelib"))' \
    > "$(echo "$env"/lib/python*/site-packages)/tools.pth"
  "$env/bin/python3" -m pip install -q --no-index --disable-pip-version-check "$(echo "$dir"/*.whl)[django,tracing]"
  PYTHONDONTWRITEBYTECODE=1 timeout 10m "$env/bin/python3" -m pytest -q -p no:cacheprovider \
    -o usefixtures=millrace_url "${@:2}"
}

# The oldest libraries that the outbox's guide supports. Both runs mostly wait, so they overlap.
test_with .oldest -k 'sqlalchemy or only_a_commit or test_outbox_in_async_code' test_outbox.py test_django.py \
  > "$dir/oldest.log" 2>&1 &
oldest=$!

test_with .django "$@" test_processes.py test_tasks.py test_task_types.py test_task_aliases.py \
  test_task_annotations.py test_handles.py test_flows.py test_schedules.py test_rollback.py test_tracing.py \
  test_outbox.py test_django.py

status=0
wait "$oldest" || status=$?
cat "$dir/oldest.log"
exit "$status"

#!/usr/bin/env bash
# Profiles a broker during one measurement of the comparison and appends the summary to FILE:
#
#   bin/peers run -peers millrace -beside 'exec bench/peers/profile.sh pprof|perf|strace FILE'
#
# PID, HTTP and NAME come from that program, and so does the interrupt that ends perf and strace.
set -euo pipefail
tool=$1 file=$2
raw=$(mktemp)
trap 'rm -f "$raw" "$raw.old"' EXIT
trap : INT

# top N: the first lines, without the path of the module. It reads to the end, so that no pipe breaks.
top() { sed -n -e 's|github.com/millrace-mq/millrace/||' -e 's/ *$//' -e "1,$1p"; }

case $tool in
pprof) # by callers, so that each system call has its name; an idle broker adds no samples
  (trap '' INT; exec curl -sSf -o "$raw" "http://${HTTP:?this broker serves no profiles}/debug/pprof/profile?seconds=4")
  summary() { go tool pprof -top -cum -hide 'gowrap|-fm$|^runtime.goexit|^syscall\.|^internal/|^net\.|^os\.' "$raw" 2> /dev/null | grep -E '^Duration|%' | top 40; }
  ;;
perf) # by the functions themselves, those of the kernel too
  perf record -q -F 4000 -p "$PID" -o "$raw" || [ -s "$raw" ]
  summary() {
    for by in dso symbol; do
      perf report -i "$raw" --stdio -q --sort "$by" | awk 'NF { print $1, $2, $3 }' | top 15
    done
  }
  ;;
strace) # it slows the broker, so more requests share a call than without it
  strace -q -f -c -U calls,errors,name -S calls -o "$raw" -p "$PID" || [ -s "$raw" ]
  summary() { grep -v -e --- "$raw" | top 12; }
  ;;
*)
  echo "profile.sh: $tool is none of pprof, perf, strace" >&2
  exit 2
  ;;
esac
trap '' INT
{ echo "== $NAME"; summary; echo; } >> "$file"

# The functions of the scenarios in manual/, and stand-ins for the commands of a Debian machine. A machine is a network
# namespace, and a directory in $MACHINES with its /etc, /var/lib, /mnt and root's home. $MACHINES/units has the package's
# units, and $MACHINES/blocks the shell blocks of docs/operations, named as in docstest.Block.

# Functions of the scenarios

# follow BLOCK runs a block in this shell.
follow() {
	echo "== $1 on ${MACHINE##*/}, after $SECONDS s" >&2
	source "$MACHINES/blocks/$1"
}

# line BLOCK N runs one line of a block whose lines are alternatives, or are expected to fail.
line() {
	echo "== $1, line $2, on ${MACHINE##*/}" >&2
	eval "$(sed -n "$2p" "$MACHINES/blocks/$1")"
}

# exits CODE COMMAND... requires an exit code.
exits() {
	local code=0
	"${@:2}" || code=$?
	test $code = "$1"
}

# await COMMAND... repeats a command until it succeeds, for a minute at most.
await() {
	local deadline=$((SECONDS + 60))
	until "$@" > /dev/null 2>&1; do
		[ $SECONDS -lt $deadline ] || { "$@"; return; }
		sleep 0.3
	done
}

# prints PATTERN COMMAND... requires that a command succeeds, and that its output matches.
prints() {
	local output
	output=$("${@:2}") || return
	grep -E -- "$1" <<< "$output" || { echo "no $1 in: $output" >&2; return 1; }
}

# answer WORD COMMAND... runs a command in a terminal, and types a word when it asks.
answer() {
	echo "$1" | SHELL=/bin/bash script -qec "set -e; source $MACHINES/machines.bash; ${*:2}" /dev/null
}

# start COMMAND... runs a command as in a second terminal, until stop.
start() {
	set -m
	"$@" < /dev/null &
	started=$!
	set +m
}

stop() {
	kill -- -$started
	await exits 1 kill -0 -- -$started
}

# found_cluster sets up mq1 to mq3, and logs this shell in.
found_cluster() {
	follow production/prepare-the-files
	follow production/start-the-nodes
	follow production/connect
	follow production/connect.2
}

# require_private_secrets fails if everyone could read a secret that the operator has saved.
require_private_secrets() {
	local closed=(-type d ! -perm -o=x) secret=(-name '*token' -o -name '*password' -o -name '*keys' -o -name '*.key' -o -name '*.tar')
	exits 1 grep . <(find "$MACHINES"/*/home -mindepth 1 "${closed[@]}" -prune -o -type f -perm -o=r \( "${secret[@]}" \) -print)
}

# Stand-ins

ssh() {
	local machine=$MACHINES/$1
	shift
	nsenter --net="$machine/netns" unshare --mount env -i PATH="$PATH" MACHINES="$MACHINES" MACHINE="$machine" bash -Eeuo pipefail -c "
		mount --bind $machine/etc /etc
		mount --bind $machine/lib /var/lib
		mount --bind $machine/mnt /mnt
		cd $machine/home
		umask 022
		source $MACHINES/machines.bash
		trap 'echo \"failed: \${BASH_COMMAND:0:120}\" >&2' ERR
		$*"
}

# Like scp, cp keeps the owner and mode of a file that exists.
scp() {
	local target=${!#}
	local machine=$MACHINES/${target%%:*} path=${target#*:}
	[[ $path == /* ]] || path=/home/$path
	cp "${@:1:$#-1}" "$machine$path"
}

sudo() { "$@"; } # every shell is root's
runuser() { setpriv --reuid "$2" --regid "$2" --clear-groups "${@:4}"; }
timedatectl() { :; }

journalctl() {
	if [ "$1" = -u ]; then
		cat "$MACHINE/units/$2.log"
	fi
}

# Like the package, this starts a standalone broker at first, and restarts the running services in an upgrade.
apt() {
	local unit
	test -e "${!#}"
	if [ ! -e /etc/millrace ]; then
		mkdir /etc/millrace /etc/default
		printf 'storage.data_dir = /var/lib/millrace\nlisten.api = 127.0.0.1:7680\n' > /etc/millrace/millrace.conf
		systemctl start millrace
		return
	fi
	for unit in millrace millrace-gateway millrace-backup; do
		if [ -e "$MACHINE/units/$unit.pid" ]; then
			systemctl restart $unit
		fi
	done
}

systemctl() {
	local unit=${!#} command
	local pidfile=$MACHINE/units/$unit.pid
	case $1 in
	daemon-reload) ;;
	status) test -e "$pidfile" ;;
	reload) setting ExecReload | while read -r command; do (MAINPID=$(cat "$pidfile") exec_in_unit "$command") || exit; done ;;
	stop) stop_unit ;;
	disable) [ "$2" != --now ] || stop_unit ;;
	restart) stop_unit && start_unit "$2" ;;
	start | enable) start_unit "$2" ;;
	*) return 1 ;;
	esac
}

stop_unit() {
	if [ -e "$pidfile" ]; then
		kill "$(cat "$pidfile")"
		await test ! -e "$pidfile"
	fi
}

# start_unit [--no-block] starts $unit. Like systemd, it waits until a unit of Type=notify is ready, or has exited.
start_unit() {
	[ ! -e "$pidfile" ] || return 0
	: > "$pidfile"
	(
		exec_in_unit "$(setting ExecStart)" &
		echo $! > "$pidfile"
		wait
		rm "$pidfile"
	) >> "$MACHINE/units/$unit.log" 2>&1 < /dev/null &
	if [ "$(setting Type)" = notify ] && [ "$1" != --no-block ]; then
		await is_ready_or_gone && test -e "$pidfile"
	fi
}

is_ready_or_gone() {
	local -A ports=([millrace]=7655 [millrace-gateway]=7657)
	test ! -e "$pidfile" || curl -fsS "http://localhost:${ports[$unit]}/readyz"
}

# setting prints the values of a key in $unit and its drop-ins. An empty value discards the earlier ones.
setting() (
	shopt -s nullglob
	for file in "$MACHINES/units/$unit.service" /etc/systemd/system/"$unit".service.d/*.conf; do
		file=$(readlink -m "$file")
		sed -n "s|/usr/bin/||; s/^$1=-\?//p" "${file/#\/usr\/share\/millrace/$MACHINES/units}"
	done | tac | sed '/^$/,$d' | tac
)

# exec_in_unit runs a command line with the environment, user, groups and umask of $unit.
exec_in_unit() {
	local user groups state file
	user=$(setting User)
	user=${user:-nobody}
	groups=$(setting SupplementaryGroups)
	file=$(setting EnvironmentFile)
	for state in $(setting StateDirectory); do
		install -d -m 700 -o "$user" "/var/lib/$state"
	done
	eval "$(setting Environment | sed 's/^/export /')"
	set -a
	[ ! -e "$file" ] || source "$file"
	umask "$(setting UMask)"
	cd /
	set +u # systemd drops a variable that is not set
	eval "exec setpriv --reuid $user --regid $user --groups ${groups:-$user} $1"
}

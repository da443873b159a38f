package job

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"

	"github.com/millrace-mq/millrace/internal/base/platform"
)

// watchdogScript reads session IDs until its input closes, which happens when the worker exits in any way. It then
// does what Runner.terminate does. The fields of a stat file after the process name are state, parent, group and
// session; counting them skips a name that contains a newline.
const watchdogScript = `trap '' HUP INT TERM
while read -r verb ids; do
	case $verb in add) sessions="$sessions $ids" ;; only) sessions=$ids ;; esac
done
signal() {
	name=$1 groups=" $sessions "
	set +f
	for file in /proc/[0-9]*/stat; do
		set -f
		read -r stat <"$file" && set -- ${stat##*) } && [ $# -gt 20 ] || continue
		case " $sessions " in *" $4 "*) case $groups in *" $3 "*) ;; *) groups="$groups$3 " ;; esac ;; esac
	done
	for group in $groups; do kill -s "$name" -- "-$group"; done
}
[ -z "$sessions" ] || { signal TERM; sleep "$1"; signal KILL; }`

// watchdog is a shell that ends the commands if the worker dies without doing so, as after SIGKILL.
type watchdog struct {
	shell *exec.Cmd
	input *os.File
}

func startWatchdog() (*watchdog, error) {
	output, input, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	shell := exec.Command("sh", "-c", watchdogScript, "millrace-watchdog", fmt.Sprint(shortGrace.Seconds()))
	shell.Stdin, shell.SysProcAttr = output, platform.NewSession()
	if err := errors.Join(shell.Start(), output.Close()); err != nil {
		return nil, errors.Join(err, input.Close())
	}
	return &watchdog{shell, input}, nil
}

// command prepares a command line in a new session. Its shell registers itself before it runs the line, and keeps the
// watchdog's input open until then, so the worker can die at any moment.
func (w *watchdog) command(line string) *exec.Cmd {
	cmd := exec.Command("sh", "-c", "echo add $$ >&3; exec 3>&-; "+line)
	cmd.ExtraFiles, cmd.SysProcAttr = []*os.File{w.input}, platform.NewSession()
	return cmd
}

// check fails if the watchdog has died.
func (w *watchdog) check() error {
	if _, err := w.input.WriteString("\n"); err != nil {
		return fmt.Errorf("the watchdog process has ended: %w", err)
	}
	return nil
}

// watchOnly replaces the watchdog's sessions. It writes short lines, because only those are atomic on a pipe.
func (w *watchdog) watchOnly(sessions []int) error {
	const atomicWrite = 512 // the least PIPE_BUF
	line := []byte("only")
	for i := 0; ; line = []byte("add") {
		for ; i < len(sessions) && len(line) < atomicWrite-16; i++ {
			line = strconv.AppendInt(append(line, ' '), int64(sessions[i]), 10)
		}
		if _, err := w.input.Write(append(line, '\n')); err != nil || i == len(sessions) {
			return err
		}
	}
}

// dismiss ends the watchdog without letting it signal anything.
func (w *watchdog) dismiss() error {
	err := w.shell.Process.Kill()
	if err == nil {
		_, err = w.shell.Process.Wait()
	}
	return errors.Join(err, w.input.Close())
}

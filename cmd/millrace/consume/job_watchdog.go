package consume

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"

	"github.com/millrace-mq/millrace/internal/platform"
)

// watchdogScript reads session IDs until its input closes, which happens when the worker exits in any way. It then
// does what jobRunner.terminate does. The fields of a stat file after the process name are state, parent, group and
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

// startWatchdog starts the watchdog's shell in a session of its own, so that signals meant for the worker do not reach
// it. The shell reads from a pipe whose other end the worker holds, and so notices when the worker dies.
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

// command prepares a command line to run in a new Unix session. Before running the line, its shell reports the session
// to the watchdog through descriptor 3, and then closes that. The watchdog acts only once all writers have closed its
// input, so it misses no command, whenever the worker dies.
func (w *watchdog) command(line string) *exec.Cmd {
	cmd := exec.Command("sh", "-c", "echo add $$ >&3; exec 3>&-; "+line)
	cmd.ExtraFiles, cmd.SysProcAttr = []*os.File{w.input}, platform.NewSession()
	return cmd
}

// check fails if the watchdog has died, which it finds out by writing an empty line to the watchdog's input.
func (w *watchdog) check() error {
	if _, err := w.input.WriteString("\n"); err != nil {
		return fmt.Errorf("the watchdog process has ended: %w", err)
	}
	return nil
}

// watchOnly replaces the list of sessions that the watchdog ends if the worker dies. Starting commands write to the
// same pipe, and only short writes are atomic, so a long list is sent as one "only" line followed by "add" lines.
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

package consume

import (
	"context"
	"errors"
	"time"
)

// stopHelp is the help text on stopping a worker.
const stopHelp = "# Stopping a worker\n" +
	"On SIGTERM or Ctrl-C, --exec starts no more commands and gives the running ones --drain-timeout to finish. " +
	"After that, they and their children get SIGTERM, and SIGKILL 5 s later. A second signal does so at once, with " +
	"0.5 s between the two.\n" +
	"During the stop, exit codes 0 and 65 keep their meaning. Any other code means that the job was cut short. It is " +
	"delivered again without using an attempt, and consume exits 7. The same holds if the command got the signal " +
	"too, as under systemd.\n" +
	"If consume is killed, a watchdog process ends the commands. Processes that a command leaves behind end with " +
	"consume, unless they call setsid.\n"

// How long a failed command waits for the worker's own stop signal. A supervisor signals processes one by one, and
// may reach the command first.
const (
	stopLag           = 50 * time.Millisecond
	stopLagTerminated = time.Second // if its status shows such a signal
)

var errDrainOver = errors.New("--drain-timeout is over")

// failedByStop reports whether a command's failure is due to the worker's stop. stop ends at the worker's signal, which
// may arrive just after the command got its own, so this waits briefly for it.
func failedByStop(stop context.Context, r jobResult) bool {
	lag := stopLag
	if r.Terminated {
		lag = stopLagTerminated
	}
	select {
	case <-stop.Done():
	case <-time.After(lag):
	}
	return stop.Err() != nil
}

package serve

import "syscall"

// childAttributes gives a node its own process group, so that Ctrl-C reaches it once, through its parent. The node
// stops if the parent is killed.
func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
}

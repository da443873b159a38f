//go:build !linux

package serve

import (
	"syscall"

	"github.com/millrace-mq/millrace/internal/platform"
)

// childAttributes gives a node its own process group, so that Ctrl-C reaches it once, through its parent.
func childAttributes() *syscall.SysProcAttr { return platform.NewProcessGroup() }

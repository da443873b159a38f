package brokertest

import (
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/group/coordinator"
	"github.com/millrace-mq/millrace/broker/node"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/storage"
)

// owners are types of the packages whose goroutines must end with the test. The package names come from
// the types, so a package that is renamed or moved cannot drop out of the check unnoticed.
var owners = []reflect.Type{
	reflect.TypeFor[node.Node](),
	reflect.TypeFor[broker.Broker](),
	reflect.TypeFor[server.Server](),
	reflect.TypeFor[coordinator.Groups](),
	reflect.TypeFor[storage.Log](),
	reflect.TypeFor[client.Client](),
}

// checkGoroutines fails the test when goroutines of the broker or its clients are still running. It sleeps
// between attempts so that it also ends in a synctest bubble, where time does not pass while it runs.
func checkGoroutines(t testing.TB) {
	t.Helper()
	deadline := time.Now().Add(patience)
	for pause := 50 * time.Microsecond; ; pause = min(2*pause, time.Second) {
		left := brokerGoroutines()
		anotherStarted := running.Load() > 0 // in a parallel test, whose end checks again
		if left == "" || anotherStarted {
			return
		}
		if time.Now().After(deadline) {
			t.Errorf("brokertest: leaked goroutines:\n%s", left)
			return
		}
		time.Sleep(pause)
	}
}

// brokerGoroutines returns the stacks of the goroutines that run code of the owners' packages.
func brokerGoroutines() string {
	buf := make([]byte, 1<<20)
	buf = buf[:runtime.Stack(buf, true)]
	var left []string
	for stack := range strings.SplitSeq(string(buf), "\n\n") {
		owned := slices.ContainsFunc(owners, func(t reflect.Type) bool { return strings.Contains(stack, t.PkgPath()+".") })
		if owned && !strings.Contains(stack, "testing.tRunner") {
			left = append(left, stack)
		}
	}
	return strings.Join(left, "\n\n")
}

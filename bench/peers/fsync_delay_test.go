package main

import (
	"os/exec"
	"testing"
	"time"
)

func TestEveryFlushOfADescendantIsHeld(t *testing.T) {
	c := exec.Command("sh", "-ec", "echo x >f; sync f; sync -d f; cat f")
	c.Dir = t.TempDir()
	held := 0
	if err := holdFlushes(c, func(time.Time) { held++ }); err != nil || held != 2 {
		t.Fatalf("%d calls were held, want one fsync and one fdatasync: %v", held, err)
	}
}

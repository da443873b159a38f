package main

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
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

func TestDelayedResultsStayApartFromOthers(t *testing.T) {
	t.Setenv("PEERS_BIN", "../../bin")
	dir := t.TempDir()
	receipt, docs := filepath.Join(dir, "r.jsonl"), filepath.Join(dir, "d.md")
	run := []string{"run", "-out", receipt, "-rows", "latency", "-turns", "1", "-scale", "0.002", "-dir", dir}
	var out bytes.Buffer
	if err := command(append(run, "-fsync-delay", "2ms"), &out); err != nil {
		t.Fatal(err, out.String())
	}
	if err := command(run, &out); err == nil || !strings.Contains(err.Error(), "not comparable") {
		t.Errorf("a run without the delay was added to the receipt: %v", err)
	}
	if err := os.WriteFile(docs, []byte(oldBlocks("headline", "headline-slow-disk")), 0o644); err != nil {
		t.Fatal(err)
	}
	if err := command([]string{"report", "-docs", docs, receipt}, &out); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(docs)
	if err != nil {
		t.Fatal(err)
	}
	requireAll(t, string(text), oldBlocks("headline"), "delayed by 2ms", "latency at 5,000 msg/s")
}

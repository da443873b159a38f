//go:build compat

package compat

import (
	"crypto/sha256"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// carriedWork is work that stays unfinished while the brokers change their version.
type carriedWork struct {
	t    *testing.T
	c    *client.Client
	node *nodeProcess // its directory has the password
	old  string       // the release's binary

	tx     *client.Transaction // gets a message in each round
	rounds []string
}

const carriedTopic = "carried"

func carryWork(t *testing.T, old string, node *nodeProcess, c *client.Client) *carriedWork {
	p, err := c.NewTransactionalProducer(t.Context(), "carrier", client.TransactionTimeout(time.Hour))
	require.NoError(t, err)
	tx, err := p.Begin(t.Context())
	require.NoError(t, err)
	return &carriedWork{t: t, c: c, node: node, old: old, tx: tx}
}

// leaveBacklog has the release store what workOffBacklog expects.
func (w *carriedWork) leaveBacklog() {
	for _, line := range []string{
		"topics create backlog -p 4",
		"queues create backlog billing",
		"queues create backlog mailer",
		"produce backlog poison-0 poison-1 poison-2 --partition 0",
		"consume backlog --queue mailer -n 3",
		"jobs dead-letter billing backlog/0@0 backlog/0@1 backlog/0@2",
		"consume backlog.dlq --from start -n 3",
	} {
		w.node.command(w.t, w.old, line, true)
	}
	var jobs strings.Builder
	for n := range backlogJobs {
		fmt.Fprintf(&jobs, "k%d=job-%d\n", n, n)
	}
	got, err := run(w.old, w.node.dir, adminEnv(w.node.Client), jobs.String(), "produce", "backlog", "--split-key", "=")
	require.NoError(w.t, err)
	require.Zero(w.t, got.exit, got.stderr)
}

// leave runs a round of the release's unfinishedClients, adds a user with a rule, and revokes a certificate.
func (w *carriedWork) leave(round string) {
	leaveUnfinished(w.t, filepath.Dir(w.old), w.node.dir, w.node.Ports, round)
	w.node.command(w.t, w.old, "user add teller-"+round+" --new-password password", true)
	w.node.command(w.t, w.old, "acl add teller-"+round+" write transaction:"+round, true)
	w.node.command(w.t, w.old, "acl revoke "+fingerprintOf(round), true)
	_, err := w.tx.Send(w.t.Context(), client.Message{Topic: carriedTopic, Value: []byte(round)})
	require.NoError(w.t, err)
	w.rounds = append(w.rounds, round)
}

// finish checks and completes a round.
func (w *carriedWork) finish(round string) {
	unfinished{w.t, newest, w.c, round}.finish()
	w.node.command(w.t, w.old, "acl check teller-"+round+" write transaction:"+round, true)
	require.Contains(w.t, w.node.command(w.t, w.old, "acl ls -o json", true), fingerprintOf(round))
}

// fingerprintOf returns the fingerprint that a round revokes.
func fingerprintOf(round string) string {
	return fmt.Sprintf("%s%x", certs.FingerprintPrefix, sha256.Sum256([]byte(round)))
}

// commit ends the transaction that has been open through all rounds.
func (w *carriedWork) commit() {
	require.Empty(w.t, values(w.t, w.c, carriedTopic))
	require.NoError(w.t, w.tx.Commit(w.t.Context()))
	awaitValues(w.t, w.c, carriedTopic, w.rounds)
}

// finishBackup has the release restore an archive or a store, and complete a round in it.
func (w *carriedWork) finishBackup(source, round string) {
	restored := w.node.restore(w.t, w.old, source, "--auth", "off")
	c, err := client.Open(w.t.Context(), restored.Client)
	require.NoError(w.t, err)
	unfinished{w.t, newest, c, round}.finishRestored()
	require.NoError(w.t, c.Close())
	restored.Stop(w.t)
}

// unfinishedClients are the programs in testdata with which the release leaves unfinished work.
var unfinishedClients = []string{"flowclient", "filterclient", "rewindclient"}

// leaveUnfinished runs a round of those programs, which are in the directory bin.
func leaveUnfinished(t *testing.T, bin, dir string, broker system.Ports, round string) {
	for _, name := range unfinishedClients {
		got, err := run(filepath.Join(bin, name), dir, nil, "", broker.Client, adminPassword, round, broker.API)
		require.NoError(t, err)
		require.Zero(t, got.exit, got.stderr)
	}
}

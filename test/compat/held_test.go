package compat

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// A release wrote these fixtures before its upgrade was complete, so they have the formats of an earlier release.
// The tests of standaloneFixtures, clusterFixtures and backupFixtures open them.
var (
	formats080 = formats{node: 7, cluster: 5, backup: 6}
	formats090 = formats{node: 8, cluster: 6, backup: 7}

	heldBrokers = []fixture{
		unfinishedUpgrade("0.9.0/held-0.3.0-killed", 4, formats{}),
		unfinishedUpgrade("0.9.0/held-0.8.0-killed", formats080.node, formats080),
		upgradeFrom090("held-0.9.0-killed"),
	}
	heldClusters = []fixture{
		unfinishedUpgrade("0.9.0/held-0.3.0-cluster", 4, formats{}),
		unfinishedUpgrade("0.9.0/held-0.8.0-cluster", 4, formats080),
		unfinishedUpgrade("0.9.0/member-old", 4, formats080),
		unfinishedUpgrade("0.9.0/member-down", 4, formats080),
		upgradeFrom090("held-0.9.0-cluster"),
		leftAt090("member-old"),
		leftAt090("member-down"),
	}
)

func unfinishedUpgrade(name string, nodeFormat int, ofRelease formats) fixture {
	return fixture{name: name, format: nodeFormat, killed: true, features: true, since030: true, formats: ofRelease}
}

// upgradeFrom090 returns a fixture whose topic spread was created by 0.10.0, and so has that release's key_hash.
func upgradeFrom090(name string) fixture {
	f := unfinishedUpgrade("0.10.0/"+name, formats090.node, formats090)
	f.keyHash = protocol.KeyHashMurmur2
	return f
}

// leftAt090 returns a cluster of 0.9.0 in which two of three members have run 0.10.0.
func leftAt090(name string) fixture {
	f := upgradeFrom090(name)
	f.third = 4
	return f
}

func TestClustersThatWereLeftInAnUpgradeCompleteIt(t *testing.T) {
	for _, f := range heldClusters {
		t.Run(f.name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				dir := unpack(t, f.name)
				afterStop(t, dir)
				for _, member := range []string{"data", "data2", "data3"} {
					want := fmt.Sprintf("^millrace cluster %d ", max(f.formats.cluster, 1))
					require.Regexp(t, want, firstLine(t, filepath.Join(dir, member), "CLUSTER"))
				}
				c := openCluster(t, dir)
				for _, n := range c.Nodes {
					c.Await("the upgrade to complete", func() bool { return n.Member.Level() == meta.CurrentLevel })
				}
				c.Nodes[0].Kill()
				c.Settle()
				f.requireWritten(t, c.Client(admin))
			})
		})
	}
}

func TestUnfinishedWorkOfAHeldUpgradeContinues(t *testing.T) {
	since080 := releasesSince("0.8.0")
	for i, r := range since080[1:] {
		heldAt := since080[i]
		t.Run(r.Version, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				dir := unpack(t, r.Version+"/held-"+heldAt.Version+"-unfinished")
				afterStop(t, dir)
				requireUnfinishedFiles(t, r, filepath.Join(dir, "data"), formatsOf(heldAt).node)
				b := openFixture(t, dir)
				for _, round := range storedRounds {
					unfinished{t, r, b.Client(admin), round}.finish()
					requireTeller(t, b.Client, round)
				}
				require.Empty(t, b.Broker.Health().Findings)
			})
		})
	}
}

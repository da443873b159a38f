//go:build alerts

package deploy

import (
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

func allPrograms(s *site) {
	s.addNodes(1, "")
	s.addGateway("")
	s.addBackup("--every 1s")
}

func withBackup(flags string) func(*site) {
	return func(s *site) {
		s.addNodes(1, "")
		s.sh("$M produce t a")
		s.addBackup("--every 1s " + flags)
		s.awaitPoint()
	}
}

func (s *site) awaitPoint() {
	expression := "millrace_backup_verified_point_timestamp_seconds > " + s.sh("date +%s")
	system.Await(s.t, "a new backup point", func() bool { return len(s.prometheus.query(expression, "job")) > 0 })
}

var processFaults = []fault{
	{"dead processes", "Down GatewayDown BackupOld", allPrograms, func(s *site) {
		for _, v := range s.services() {
			v.Kill()
		}
	}},
	{"vanished processes", "Absent GatewayAbsent BackupAbsent TargetVanished", allPrograms, func(s *site) {
		time.Sleep(2 * shortestFor) // TargetVanished holds for no longer than the targets have existed
		for _, v := range s.services() {
			v.vanish()
		}
	}},
	{"crash loop", "Restarts GatewayBrokerUnreachable BackupOld", allPrograms, func(s *site) {
		n := s.nodes[0]
		for range 4 {
			n.Kill()
			n.start()
			n.awaitScrape()
		}
		n.Kill()
		s.backup.fillDisk()
	}},
	{"missing founder", "NotReady", nodes(1, "", ""), func(s *site) {
		n := s.nodes[0]
		n.Stop(s.t)
		n.addFlags("--cluster.bootstrap on --cluster.secret_file cluster-secret --peer " + n.addr + ":7656 --join " + s.addr + ":7656," + n.addr + ":7656")
		n.launch()
	}},
	{"closed log", "LogBlocked LogLinesDropped AuditRecordsLost ReloadFailed", nodes(1, "", "$M produce t a"), func(s *site) {
		n := s.nodes[0]
		reader, log := system.FullPipe(s.t)
		reader.Close()
		n.log = log
		n.restart()
		n.awaitScrape()
		s.sh("mkdir $DATA/AUDIT; $M topics rm t --yes; echo 'durability = maybe' > millrace.conf")
		n.Signal(s.t, syscall.SIGHUP)
	}},
	{"small machine", "MemoryHigh", nodes(1, "", "echo 'MemTotal: 8192 kB' > meminfo"), func(s *site) {
		n := s.nodes[0]
		n.env = []string{"GOMEMLIMIT=1GiB"}
		n.command = append([]string{"unshare", "--mount", "sh", "-c", `mount --bind meminfo /proc/meminfo && exec "$@"`, "sh"}, n.command...)
		n.restart()
		s.sh("$M topics create t -p 1000")
	}},
	{"slow backup", "BackupBehind BackupFullCopyOld", withBackup("--full-every 10s --rate 64KiB"), func(s *site) {
		s.sh("head -c 900000 /dev/urandom > large; $M produce t --file large --count 20")
	}},
	{"store that deletes nothing", "BackupPruningFails", withBackup("--full-every 10s --keep 1s"), func(s *site) {
		s.sh("chain=$(ls -d $STORE/chain-* | tail -1); for f in $chain/*.data; do mount --bind $f $f; done")
	}},
	{"damaged store", "BackupStoreDamaged", withBackup("--verify-every 1s"), func(s *site) {
		s.sh("truncate -s 1 $STORE/*/*.data")
	}},
	{"return to a snapshot", "BackupHistoryChanged", withBackup(""), func(s *site) {
		n := s.nodes[0]
		n.Stop(s.t)
		s.sh("cp -a $DATA snapshot")
		n.start()
		s.sh("$M produce t b c d")
		s.awaitPoint()
		s.backup.Stop(s.t)
		n.Stop(s.t)
		s.sh(`rm -r "${DATA:?}"/*; cp -a snapshot/. $DATA`)
		n.start()
		s.backup.start()
	}},
}

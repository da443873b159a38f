package main

import "fmt"

// groupBacklog gives an empty handler messages that were published in batches.
func groupBacklog(name, text string, size, messages int) row {
	return row{name: "backlog-" + name, text: "a backlog of " + text, sides: []side{kafka, goClient},
		workload: workload{load: catchingUp, nodes: 1, partitions: 12, clients: 1, size: size, batch: 10_000, messages: messages}}
}

// publishedSingly returns the row with a backlog of one message in each request.
func (r row) publishedSingly() row {
	r.name += "-singles"
	r.text += ", published singly"
	r.clients, r.batch, r.messages = 64, 1, 400_000
	return r
}

func millionKeys() row {
	return row{name: "table", text: "a table of a million keys", sides: []side{kafka, goClient},
		workload: workload{load: loadingTables, nodes: 1, partitions: 12, clients: 1, size: 100, batch: 10_000, messages: 1_000_000,
			compacted: true}}
}

func groupRows() []row {
	small := groupBacklog("100", "100 B", 100, 4_000_000)
	large := groupBacklog("1k", "1 KiB", 1024, 1_000_000)
	return []row{
		small.publishedSingly().aim(goClient, 2.5),
		large.publishedSingly().aim(goClient, 2.5),
		small.aim(goClient, 2.5),
		large.aim(goClient, 2.5),
		millionKeys().aim(goClient, 2),
	}
}

func liveTotals(rate int) row {
	return row{name: fmt.Sprint("totals-", rate), text: fmt.Sprintf("totals of %d messages a second", rate), sides: []side{kafka, goClient},
		workload: workload{load: totalling, nodes: 1, partitions: 12, clients: 1, size: 100, batch: 1, rate: rate}}
}

// groupLatencyRows need Debian's postgresql:
//
//	pg_virtualenv -o fsync=on make benchmarks ROWS=groups-live FLAGS='-scale 0.5'
func groupLatencyRows() []row {
	return []row{liveTotals(10_000).aimP99(goClient, 1), liveTotals(1000).aimP99(goClient, 1)}
}

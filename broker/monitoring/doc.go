// Package monitoring serves a broker's health checks, metrics and profiles. It is read-only.
//
//	/livez     200 unless the process is stuck or exiting
//	/readyz    200 while clients are served; 503 while recovering, cut off, draining, stopped
//	/healthz   JSON: what is wrong, in words; 200 when nothing is
//	/varz      JSON: what runs, its state, every number of STATS
//	/metrics   the text format of Prometheus; ?detail=topic, ?topic=NAME
//	/debug/pprof/   profiles of Go, for this machine alone
//
// A Server starts before the broker is opened, so that recovery can be observed, and stops after the broker is
// closed.
//
// The probes ignore failed partitions and a full disk. A restart repairs neither, and an unready broker loses the
// consumers that would free space. Readiness depends on reaching a majority and not on leaders, so an election makes no
// node unready.
package monitoring

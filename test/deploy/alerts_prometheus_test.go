//go:build alerts

package deploy

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

const (
	// speedup divides the durations in the rules.
	speedup = 30
	// shortestFor is the least time for which a condition must hold, because restarts take real time.
	shortestFor = 20 * time.Second
	// alertPatience exceeds the longest compressed rule.
	alertPatience = 4 * time.Minute
)

var (
	ruleDuration = regexp.MustCompile(`(for: |\[|offset )(\d+)([mhd])`)
	// ruleSeconds matches ages of 100 s or more, and the horizon of a prediction.
	ruleSeconds = regexp.MustCompile(`(_seconds(?: > 0)?\)* [<>] |\], )(\d{3,})`)
)

// compressedRules returns the shipped rules with shorter durations.
func compressedRules(t *testing.T) string {
	number := func(text string) time.Duration {
		n, err := strconv.Atoi(text)
		require.NoError(t, err)
		return time.Duration(n)
	}
	units := map[string]time.Duration{"m": time.Minute, "h": time.Hour, "d": 24 * time.Hour}
	rules := ruleDuration.ReplaceAllStringFunc(read(t, "../../deploy/alerts.yml"), func(match string) string {
		parts := ruleDuration.FindStringSubmatch(match)
		duration := number(parts[2]) * units[parts[3]] / speedup
		if parts[1] == "for: " {
			duration = max(duration, shortestFor)
		}
		return fmt.Sprintf("%s%.0fs", parts[1], duration.Seconds())
	})
	return ruleSeconds.ReplaceAllStringFunc(rules, func(match string) string {
		parts := ruleSeconds.FindStringSubmatch(match)
		return fmt.Sprintf("%s%d", parts[1], number(parts[2])/speedup)
	})
}

// prometheus scrapes a site, and evaluates the compressed rules.
type prometheus struct {
	t         *testing.T
	addr, dir string
	jobs      map[string]string // by target
}

func startPrometheus(t *testing.T, addr string) *prometheus {
	const config = `
global: {scrape_interval: 2s, evaluation_interval: 2s}
rule_files: [alerts.yml]
scrape_configs:
  - {job_name: discovered, file_sd_configs: [{files: [targets.json]}]}
`
	dir := files(t, 0, 0o644, map[string]string{"prometheus.yml": config, "alerts.yml": compressedRules(t), "targets.json": "[]"})
	cmd := exec.Command(system.Tool(t, "prometheus"), "--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address="+addr,
		fmt.Sprint("--query.lookback-delta=", 5*time.Minute/speedup))
	cmd.Dir = dir
	process := system.Start(t, cmd)
	system.Await(t, "Prometheus", func() bool {
		require.False(t, process.Exited(), process.Stderr.String())
		return fetch("http://"+addr+"/-/ready") != ""
	})
	return &prometheus{t: t, addr: addr, dir: dir, jobs: map[string]string{}}
}

// direct uses no proxy.
var direct = &http.Client{Transport: &http.Transport{}, Timeout: 30 * time.Second}

// fetch returns a page, or "" unless its status is 200.
func fetch(address string) string {
	response, err := direct.Get(address)
	if err != nil {
		return ""
	}
	defer response.Body.Close()
	page, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		return ""
	}
	return string(page)
}

// discover adds a target to service discovery, or removes it if job is empty.
func (p *prometheus) discover(target, job string) {
	p.jobs[target] = job
	var groups []string
	for target, job := range p.jobs {
		if job != "" {
			groups = append(groups, fmt.Sprintf(`{"targets": [%q], "labels": {"job": %q}}`, target, job))
		}
	}
	file := filepath.Join(p.dir, "targets.json")
	require.NoError(p.t, os.WriteFile(file+".new", []byte("["+strings.Join(groups, ",")+"]"), 0o644))
	require.NoError(p.t, os.Rename(file+".new", file))
}

// query returns one label of each series of a result.
func (p *prometheus) query(expression, label string) (values []string) {
	var reply struct {
		Data struct {
			Result []struct{ Metric map[string]string }
		}
	}
	require.NoError(p.t, json.Unmarshal([]byte(fetch("http://"+p.addr+"/api/v1/query?query="+url.QueryEscape(expression))), &reply), expression)
	for _, series := range reply.Data.Result {
		values = append(values, series.Metric[label])
	}
	return values
}

// firedSince returns the names of the alerts that have fired, without their common prefix.
func (p *prometheus) firedSince(since time.Time) (names []string) {
	expression := fmt.Sprintf(`count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[%.0fs]))`, time.Since(since).Seconds()+2)
	for _, name := range p.query(expression, "alertname") {
		names = append(names, strings.TrimPrefix(name, "Millrace"))
	}
	return names
}

// awaitAlerts waits until each of some alerts has fired.
func (p *prometheus) awaitAlerts(since time.Time, names []string) {
	p.t.Helper()
	for deadline := time.Now().Add(alertPatience); ; time.Sleep(time.Second) {
		fired := p.firedSince(since)
		missing := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(fired, name) })
		if len(missing) == 0 {
			p.t.Log("fired:", fired)
			return
		}
		if time.Now().After(deadline) {
			p.t.Fatalf("%s did not fire; these did: %s", missing, fired)
		}
	}
}

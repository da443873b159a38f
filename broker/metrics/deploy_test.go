package metrics

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// What expressions may use beside the table.
var (
	// scraped are labels that Prometheus adds.
	scraped = []string{"instance", "job", "namespace"}
	// functions are the ones of PromQL that the board and the alerts use.
	functions = []string{"abs", "absent", "changes", "clamp_min", "count", "deriv", "histogram_quantile", "increase", "label_values", "last_over_time", "max", "min", "predict_linear", "rate", "sum", "time", "topk"}
	keywords  = []string{"and", "or", "unless", "on", "ignoring", "group_left", "bool", "offset"}
)

var token = regexp.MustCompile(`"(?:[^"\\]|\\.)*"|\$?[a-zA-Z_:][a-zA-Z0-9_:]*|\[[^\]]*\]|[0-9.]+[a-z]*|\S`)

// checkExpression looks at the names in a PromQL expression: each series is one of the table, and each label
// is one of the series before it, or of some series where it stands in by (…). It returns the labels that the
// series have.
func checkExpression(expr string) (labels []string, err error) {
	tokens := token.FindAllString(expr, -1)
	labels = append(labels, scraped...)
	var grouped []string
	series := 0
	for i := 0; i < len(tokens); i++ {
		t := tokens[i]
		next := ""
		if i+1 < len(tokens) {
			next = tokens[i+1]
		}
		switch {
		case t == "by" || t == "without" || t == "on":
			for i += 2; i < len(tokens) && tokens[i] != ")"; i++ {
				if tokens[i] != "," {
					grouped = append(grouped, tokens[i])
				}
			}
		case !regexp.MustCompile(`^[a-zA-Z_:]`).MatchString(t), slices.Contains(keywords, t):
		case next == "(" || next == "by":
			if !slices.Contains(functions, t) {
				return nil, fmt.Errorf("%q is no function that is known here", t)
			}
		case series > 0 && strings.HasPrefix(expr, "label_values(") && next == ")": // its second argument
			grouped = append(grouped, t)
		default:
			f := familyOf(t)
			if t == "up" || isBackupSeries(t) { // of Prometheus, and of the backup command
				f = &Family{Name: t}
			}
			if strings.HasPrefix(t, "millrace_gateway_") || strings.HasPrefix(t, "millrace_outbox_") {
				f, err = gatewayFamily(t)
				if err != nil {
					return nil, err
				}
			}
			if f == nil {
				return nil, fmt.Errorf("there is no series %q", t)
			}
			series++
			own := append(slices.Concat(f.Labels, scraped), "le")
			if f.Kind != KindHistogram {
				own = own[:len(own)-1]
			}
			labels = append(labels, own...)
			if next != "{" {
				continue
			}
			for i += 2; i < len(tokens) && tokens[i] != "}"; i++ {
				if tokens[i][0] != '"' && regexp.MustCompile(`^\w`).MatchString(tokens[i]) && !slices.Contains(own, tokens[i]) {
					return nil, fmt.Errorf("%s has no label %q", t, tokens[i])
				}
			}
		}
	}
	for _, l := range grouped {
		if !slices.Contains(labels, l) {
			return nil, fmt.Errorf("none of the series has a label %q", l)
		}
	}
	if series == 0 {
		return nil, fmt.Errorf("no series in %q", expr)
	}
	return labels, nil
}

// gatewayFamily looks a series up in the gateway's reference, which a test of that module compares with a real scrape.
func gatewayFamily(name string) (*Family, error) {
	page, err := os.ReadFile("../../docs/reference/gateway.md")
	if err != nil {
		return nil, err
	}
	row := regexp.MustCompile("`" + name + "`" + ` \| \w+ \| (.*?) \|`).FindSubmatch(page)
	if row == nil {
		return nil, fmt.Errorf("the gateway has no series %q", name)
	}
	return &Family{Name: name, Labels: strings.Split(string(row[1]), ", ")}, nil
}

// isBackupSeries reports whether the page on backups lists a series. A test of that command checks the list.
func isBackupSeries(name string) bool {
	page, err := os.ReadFile("../../docs/operations/backup.md")
	return err == nil && strings.Contains(string(page), "| `"+name+"` |")
}

// familyOf returns the family of a series; a histogram's lines have endings.
func familyOf(name string) *Family {
	for _, f := range families {
		ending, ok := strings.CutPrefix(name, f.Name)
		if ok && (f.Kind != KindHistogram && ending == "" || f.Kind == KindHistogram && slices.Contains([]string{"_bucket", "_sum", "_count"}, ending)) {
			return f
		}
	}
	return nil
}

func TestExpressionsThatNameWhatThereIsNotAreRefused(t *testing.T) {
	for expr, good := range map[string]bool{
		`rate(millrace_requests_total{op="OPEN",code!="OK"}[5m])`:                                              true,
		`histogram_quantile(0.99, sum by (le) (rate(millrace_storage_fsync_duration_seconds_bucket[5m]))) > 1`: true,
		`sum by (topic, instance) (millrace_topic_log_bytes{instance=~"a.*"}) / 2`:                             true,
		`time() - millrace_queue_oldest_ready_timestamp_seconds > 5 and millrace_ready == 1`:                   true,
		`label_values(millrace_build_info, version)`:                                                           true,

		`millrace_gateway_connections{protocol="sqs"}`: true,
		`millrace_gateway_connections{api="Fetch"}`:    false,
		`millrace_gateway_connection`:                  false,

		`rate(millrace_request_total[5m])`:            false,
		`millrace_requests_total{opcode="OPEN"}`:      false,
		`sum by (topic) (millrace_ready)`:             false,
		`millrace_storage_fsync_duration_seconds > 1`: false,
		`millrace_ready_count`:                        false,
		`irate(millrace_requests_total[5m])`:          false,
		`sum by (le) (millrace_requests_total)`:       false,
		`label_values(millrace_build_info, topic)`:    false,
		`time() > 5`: false,
		`millrace_ready == 0 and millrace_drained == 0`:             false,
		`millrace_queue_records{topic="x", group="mailer"}`:         false,
		`millrace_storage_fsync_duration_seconds_bucket{lee="0.1"}`: false,
	} {
		_, err := checkExpression(expr)
		require.Equal(t, good, err == nil, "%s: %v", expr, err)
	}
}

func TestAlertsUseOnlyWhatIsTold(t *testing.T) {
	text, err := os.ReadFile("../../deploy/alerts.yml")
	require.NoError(t, err)
	rules := strings.Split(string(text), "- alert: ")[1:]
	require.Greater(t, len(rules), 15)
	names := map[string]bool{}
	for _, rule := range rules {
		name, _, _ := strings.Cut(rule, "\n")
		require.False(t, names[name], name)
		names[name] = true
		expr := regexp.MustCompile(`(?m)^ +expr: (.+)$`).FindStringSubmatch(rule)
		require.Len(t, expr, 2, name)
		labels, err := checkExpression(expr[1])
		require.NoError(t, err, name)
		if by := regexp.MustCompile(`by \(([^)]*)\)`).FindStringSubmatch(expr[1]); by != nil { // others are gone
			labels = strings.Split(by[1], ", ")
		}
		for _, used := range regexp.MustCompile(`\$labels\.(\w+)`).FindAllStringSubmatch(rule, -1) {
			require.Contains(t, labels, used[1], name)
		}
		require.Regexp(t, `severity: (critical|warning|info)\}`, rule)
		require.Regexp(t, `(?m)^ +summary: ".+"\n +action: ".+"$`, rule)
	}
}

func TestBoardUsesOnlyWhatIsTold(t *testing.T) {
	text, err := os.ReadFile("../../deploy/grafana.json")
	require.NoError(t, err)
	var board struct {
		Templating struct {
			List []struct{ Name, Type, Query string }
		}
		Panels []struct {
			ID      int
			Title   string
			Type    string
			GridPos struct{ X, Y, W, H int }
			Targets []struct{ Expr, RefID string }
		}
	}
	require.NoError(t, json.Unmarshal(text, &board))
	shown, ids := map[*Family]bool{}, map[int]bool{}
	for _, p := range board.Panels {
		require.False(t, ids[p.ID], p.Title)
		ids[p.ID] = true
		require.LessOrEqual(t, p.GridPos.X+p.GridPos.W, 24, p.Title)
		require.Equal(t, p.Type == "row", len(p.Targets) == 0, p.Title)
		for _, target := range p.Targets {
			_, err := checkExpression(target.Expr)
			require.NoError(t, err, "%s: %s", p.Title, target.Expr)
			for _, name := range token.FindAllString(target.Expr, -1) {
				shown[familyOf(name)] = true
			}
		}
	}
	delete(shown, nil)
	require.Greater(t, len(shown), 40)
	for _, v := range board.Templating.List {
		if v.Type == "query" {
			_, err := checkExpression(v.Query)
			require.NoError(t, err, v.Name)
		}
	}
}

func TestPromtoolAcceptsTheAlerts(t *testing.T) {
	out, err := exec.Command(system.Tool(t, "promtool"), "check", "rules", "../../deploy/alerts.yml").CombinedOutput()
	require.NoError(t, err, string(out))
}

func TestClusterAlertsFireOnlyOnTheirProblems(t *testing.T) {
	out, err := exec.Command(system.Tool(t, "promtool"), "test", "rules", "../../deploy/alerts_test.yml").CombinedOutput()
	require.NoError(t, err, string(out))
}

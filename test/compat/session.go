package compat

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
)

// online is what an operator does with a running broker. A line that asks for JSON is listed by its fields, any
// other by its exact output. TICKET stands for the last ticket that was printed.
var online = []string{
	"topics create orders -p 3 -o json",
	"topics set orders retention=30d -o json",
	"produce orders one two -k a -H source:web --partition 0 -o json",
	"produce orders three --partition 1 --lane high -o json",
	"produce orders four --partition 2 --count 3 -o json",
	"consume orders --partition 0 --to end -f %t/%p@%o:%k=%s:%h;",
	"consume orders --to end -o json",
	"consume orders --partition 2 --to end --count",
	"consume orders -g billing -n 6 -o json",
	"groups seek billing orders/0 --to 1 --yes -o json",
	"consume orders -g billing -n 1 -f %s",
	"groups seek billing orders --to start --yes -o json",
	"groups ls -o json",
	"groups show billing -o json",
	"check lag billing --warn 100 -o json",
	"check lag billing --warn 6 -o json",
	"check lag billing --crit 6 -o json",
	"check lag nobody --warn 1 -o json",
	"replay orders --into copy -o json",
	"topics ls -o json",
	"topics ls none -o csv",
	"topics show orders -o json",

	"topics create jobs -p 2 -o json",
	"subs create jobs workers --max-attempts 1 -o json",
	"subs set jobs workers --visibility 1m -o json",
	"produce jobs good --partition 0 -o json",
	"peek jobs --queue workers -o json",
	"consume jobs --queue workers -n 1 -f %s",
	"produce jobs bad --partition 1 -k k -o json",
	"consume jobs --queue workers -n 1 --exec false",
	"consume jobs.dlq -n 1 -f %k=%s",
	"dlq ls jobs -o json",
	"dlq ls jobs --group-by reason -o json",
	"dlq show jobs/1@0 -o json",
	"dlq export jobs -o json",
	"dlq drop jobs --dry-run -o json",
	"dlq redrive jobs --yes -o json",
	"consume jobs --queue workers -n 1 -o json",
	"trace jobs/0@0 -o json",
	"produce jobs later --partition 0 --delay 1h -o json",
	"delay ls jobs -o json",
	"delay stats jobs -o json",
	"delay move jobs/0#TICKET --at +2h -o json",
	"delay now jobs/0#TICKET -o json",
	"consume jobs --partition 0 --from 1 -n 1 -f %s",
	"produce jobs never --partition 0 --delay 1h -o json",
	"delay cancel jobs/0#TICKET -o json",
	"subs ls jobs -o json",
	"subs show jobs workers -o json",

	"topics create prices --cleanup compact -o json",
	"topics compact prices --dry-run -o json",
	"topics trim copy --to end --yes -o json",
	"topics rm copy --yes -o json",

	"user add app --role producer --new-password password -o json",
	"user set app --messages 1000 -o json",
	"user passwd app password -o json",
	"user token app -o json",
	"user ls -o json",
	"acl add app write topic:orders --deny -o json",
	"acl ls -o json",
	"acl check app write topic:orders -o json",
	"produce orders denied --user app --password-file password -o json",
	"acl rm app topic:orders --deny -o json",
	"user rm app --yes -o json",

	"health -o json",
	"stat -n 1 -i 50ms -o json",
	"top -n 1 -i 50ms -o json",
	"conns -o json",
	"drain --status -o json",
	"reload -o json",
	"debug log-level -o json",
	"topics show missing -o json",
	"topics ls --no-such-flag -o json",
	"consume prices -n 1 --timeout 300ms -o json",
}

// onlineEvents follows online.
var onlineEvents = []string{
	"topics create events -p 2 --compress --max-backlog 2 --id-window 1h -o json",
	"subs create events slow -o json",
	"subs pause events slow -o json",
	"produce events once --partition 0 --id a -o json",
	"produce events once --id a --partition 0 -o json",
	"produce events other --partition 0 --id a -o json",
	"produce events full --partition 0 --timeout 300ms -o json",
	"topics show events -o json",
	"subs show events slow -o json",
	"subs resume events slow -o json",
	"consume events --queue slow -n 1 -f %s",
	"produce orders a b --atomic -o json",
	"dlq redrive jobs --only-failed --yes -o json",
	"cron set events yearly @yearly report -k k -H source:cron --zone Europe/Berlin -o json",
	"cron ls events -o json",
	"cron show events yearly -o json",
	"cron pause events yearly -o json",
	"cron resume events yearly -o json",
	"cron rm events yearly -o json",
	"topics list none -o csv",
}

// onlineSchemas follows apiRequests. The file schema.json holds sessionSchema.
var onlineSchemas = []string{
	"topics create invoices --log-append-time -o json",
	"subs create invoices clerks -o json",
	"produce invoices 1 2 3 [] -k invoice -o json",
	"schema check invoices schema.json -o json",
	"schema set invoices schema.json --mode warn -o json",
	"schema set invoices schema.json --yes -o json",
	"produce invoices [] -o json",
	"schema show invoices -o json",
	"schema ls -o json",
	"topics show invoices -o json",
	"replay jobs --into invoices --skip-invalid -o json",
	"produce invoices 4 -k invoice --id late --delay 1h -o json",
	"search invoice -o json",
	"delay peek invoices -o json",
	"delay cancel invoices/0#TICKET --free-id -o json",
	"jobs retry clerks invoices/0@0 -o json",
	"jobs purge clerks invoices/0@0 --yes -o json",
	"topics create invoices.dlq -o json",
	"jobs dead-letter clerks invoices/0@1 -o json",
	"consume invoices.dlq -n 1 -f %s",
	"dlq ls invoices --contains 2 -o json",
	"subs purge invoices clerks --yes -o json",
	"schema rm invoices --yes -o json",
	"topics rm invoices --force --yes -o json",
}

// onlineJobs follows requestsSchemas.
var onlineJobs = []string{
	"topics create mail --min-compaction-lag 1m --max-compaction-lag 1h -o json",
	"subs create mail senders --rate 1000/s -o json",
	"produce mail hello --id greeting -o json",
	"jobs status senders mail/0@0 -o json",
	"consume mail --queue senders -n 1 --exec cat --result --snooze 1h",
	"jobs status senders mail --id greeting --wait 30s -o json",
	"jobs status senders mail --id missing -o json",
}

// onlineKeys follows requestsJobs.
var onlineKeys = []string{
	"topics create edits --compression lz4 --key-hash murmur2 -o json",
	"topics create _private -o json",
	"queues create edits editors --fair --key-in-flight 2 --latest --quiet-period 1ms --retain -o json",
	"queues set edits editors rate=1k/s -o json",
	"queues pause edits editors -o json",
	"queues resume edits editors -o json",
	"produce edits old new -k page -o json",
	"consume edits --queue editors -n 1 -f %s",
	"jobs status editors edits/0@0 -o json",
	"produce edits unwanted --id unwanted -o json",
	"jobs cancel editors edits --id unwanted -o json",
	"jobs cancel editors edits/0@1 -o json",
	"jobs cancel editors edits --id missing -o json",
	"queues purge edits editors --yes -o json",
	"queues rm edits editors --yes -o json",
}

// onlineFlows follows requestsFlows, whose flow it shows. The transaction of openTransaction is open.
var onlineFlows = []string{
	"jobs flow makers albums/0@0 -o json",
	"jobs status makers albums/0@0 -o json",
	"jobs status makers albums/0@0 --follow -o json",
	"jobs status makers albums/0@2 --result-only",
	"trace albums/0@1 -o json",
	"jobs cancel makers albums/0@0 -o json",
	"produce albums once --max-attempts 1 -o json",
	"topics set albums --convert-kafka -o json",
	"queues set albums makers --key-in-flight 2 --backoff-frees-key -o json",
	"queues ls -o json",
	"cron set albums yearly @yearly report --priority high -o json",
	"dlq ls bills --group-by queue -o json",

	"transactions ls --open -o json",
	"transactions ls --topic transfers -o json",
	"transactions show teller -o json",
	"transactions show missing -o json",
	"consume transfers --to end --count",
	"transactions end teller --abort --dry-run -o json",
	"transactions end teller --abort --yes -o json",
	"user add teller --new-password password -o json",
	"acl add teller write transaction:teller -o json",
}

// onlineFilters follows requestsFilters.
var onlineFilters = []string{
	"queues create payments refunds --match type=refund.* --inherit-key --inherit-priority -o json",
	"produce payments paid -H type:paid -o json",
	"produce payments refund -H type:refund.full --id refund -o json",
	"jobs status refunds payments/0@0 -o json",
	"trace payments/0@0 -o json",
	"queues show payments refunds -o json",
	"queues ls payments -o json",
	"consume payments --queue refunds --match type=other -n 1 -o json",
	"jobs dead-letter refunds payments --id refund -o json",
	"queues set payments refunds --match type!=paid -o json",
	"queues set payments refunds --match none -o json",

	"jobs flows printers prints -o json",
	"jobs cancel printers prints/0@0 -o json",
	"jobs flow printers prints/0@0 -o json",
	"dlq ls prints -o json",
	"dlq redrive prints --yes -o json",

	"acl add teller kafka:read,describe-configs topic:payments -o json",
	"acl check teller describe topic:payments -o json",
	"acl add teller write certificate:shop -o json",
}

// onlineRewinds follows requestsRewinds. The file kafka.acls holds sessionACLs.
var onlineRewinds = []string{
	"topics create sales --require-match --revision 2 -o json",
	"topics set sales retention=1d revision=1 -o json",
	"queues create sales totals --match type=sold,void --revision 2 -o json",
	"queues set sales totals max_attempts=1 revision=1 -o json",
	"produce sales unwanted -H type:other -o json",
	"produce sales sold -H type:sold -o json",
	"consume sales --queue totals -n 1 -f %s",
	"queues rewind sales totals --to start --dry-run -o json",
	"queues rewind sales totals --to 7 --partition 0 --yes -o json",
	"queues rewind sales totals --to start --yes -o json",
	"consume sales --queue totals -n 1 -f %s",
	"produce sales void -H type:void -o json",
	"queues set sales totals --match type=sold --filter-backlog -o json",
	"jobs status totals sales/0@1 -o json",
	"queues ls sales -o json",

	"cron set views yearly @yearly report --revision 2 -o json",
	"cron set views yearly @monthly report --revision 1 -o json",
	"cron show views yearly -o json",
	"cron ls views -o json",
	"cron rm views yearly --revision 3 -o json",
	"cron show views yearly -o json",

	"dlq ls prints --queue printers --cancelled -o json",
	"dlq drop prints --address prints/0@2 --dry-run -o json",

	"acl add teller read topic:sales --host 192.0.2.0/24 -o json",
	"acl check teller read topic:sales --host 192.0.2.1 -o json",
	"acl revoke " + revokedFingerprint + " -o json",
	"acl import kafka.acls -o json",
	"acl ls -o json",
	"acl rm teller topic:sales --host 192.0.2.0/24 --rights read -o json",
	"health --ready -o json",
}

// onlineDeclarations follows requestsDeclarations. The file stock.conf holds sessionDefinitions.
var onlineDeclarations = []string{
	"apply -f stock.conf --dry-run -o json",
	"apply -f stock.conf --check -o json",
	"apply -f stock.conf -o json",
	"apply -f stock.conf --check --no-users -o json",
	"export stock",
	"queues set stock pickers visibility=1m -o json",
	"apply -f stock.conf --strict --no-users -o json",
	"queues set stock pickers max_attempts=3 --complete -o json",
	"topics set stock retention=60d --complete -o json",
	"produce stock bolt --partition 0 -o json",
	"topics set stock retention=1s --dry-run -o json",
	"jobs status pickers stock/0@0 --wait 30s --require-worker -o json",
	"consume stock --queue pickers -n 1 -f %s",
	"queues rewind stock pickers --to start --yes -o json",
	"queues rewind stock pickers --withdraw --yes -o json",
}

const sessionDefinitions = `[topic stock]
partitions = 2
retention = 30d

[queue stock pickers]
max_attempts = 10

[schedule stock count]
cron = 0 9 29 2 *
value = count

[user picker]
allow = read,describe topic:stock
`

// revokedFingerprint belongs to no certificate.
const revokedFingerprint = "tbs-sha256:5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e5e"

// sessionACLs is an output of kafka-acls.sh --list.
const sessionACLs = "Current ACLs for resource `ResourcePattern(resourceType=TOPIC, name=views, patternType=LITERAL)`:\n" +
	"\t(principal=User:teller, host=*, operation=READ, permissionType=ALLOW)\n"

// onMemberRestores follows onMember.
var onMemberRestores = []string{
	"topics restore replicated cluster.tar -o json",
	"topics restore missing cluster.tar -o json",
	"topics restore replicated cluster.tar --as restored -o json",
}

const sessionSchema = `{"type":"number"}`

// cleanup follows the HTTP requests.
var cleanup = []string{"groups rm billing --yes -o json", "subs rm jobs workers --yes -o json"}

// offline is run by the broker's own binary once the broker has stopped.
var offline = []string{
	"health --timeout 300ms -o json",
	"verify data -o json",
	"dump data -o json",
	"backup data copy.tar -o json",
	"restore copy.tar restored -o json",
	"verify damaged -o json",
	"server --check-config --durability sometimes -o json",
	"config show --origin -o json",
	"config explain durability -o json",
	"version -o json",
}

// offlineTools follows offline.
var offlineTools = []string{
	"cron next @daily -o json",
	"repair data --dry-run -o json",
	"cluster init --data-dir restored -o json",
}

// offlineStore follows offlineTools. The directory store has one point of a continuous backup.
var offlineStore = []string{
	"backups ls store -o json",
	"backups verify store -o json",
	"backups verify store --max-age 1ms -o json",
	"restore store from-store --at 1/1 -o json",
}

// offlineCertificates follows offlineStore. Its commands only write files.
var offlineCertificates = []string{
	"cluster prepare prepared 127.0.0.1 127.0.0.2 127.0.0.3 -o json",
	"cluster issue prepared --node 127.0.0.4 -o json",
	"cluster issue prepared --renew -o json",
}

// onMember is run against the only member of a cluster. NODE stands for its client address.
var onMember = []string{
	"topics create replicated -p 2 --replica-ack leader -o json",
	"produce replicated one --partition 0 --no-routing -o json",
	"consume replicated --to end --from-follower -f %s",
	"cluster status -o json",
	"cluster transfer replicated/0 --to NODE -o json",
	"cluster move replicated/0 --cancel -o json",
	"cluster remove NODE -o json",
	"cluster verify -o json",
	"cluster backup cluster.tar -o json",
}

var (
	routes       = []string{"/", "/livez", "/readyz", "/healthz", "/varz", "/metrics", "/metrics?detail=topic", "/metrics?topic=jobs", "/debug/pprof/", "/debug/pprof/heap"}
	memberRoutes = []string{"/syncz", "/restartz", "/metrics?detail=topic"}
)

// Session runs the commands of cli against a broker run by brokerBinary, in the empty directory dir, and lists
// what scripts can observe: exit codes, output, JSON fields with their types, HTTP routes and scraped series.
func Session(brokerBinary, cli, dir string) (Listing, error) {
	s := newSession(dir)
	if err := s.standalone(brokerBinary, cli); err != nil {
		return nil, err
	}
	s.dir = filepath.Join(dir, "member")
	if err := os.Mkdir(s.dir, 0o700); err != nil {
		return nil, err
	}
	return s.facts, s.member(brokerBinary, cli)
}

var apiFlags = []string{"--api", "127.0.0.1:0"}

// sessionFiles are the files that the commands read, by their paths.
var sessionFiles = map[string]string{
	"schema.json":  sessionSchema,
	"kafka.acls":   sessionACLs,
	"stock.conf":   sessionDefinitions,
	"damaged/NODE": "garbage",
}

func (s *session) writeFiles() error {
	for name, text := range sessionFiles {
		file := filepath.Join(s.dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, []byte(text), 0o600)); err != nil {
			return err
		}
	}
	return nil
}

func (s *session) standalone(brokerBinary, cli string) (err error) {
	broker, err := startServer(brokerBinary, s.dir, apiFlags...)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, broker.stop()) }()
	err = errors.Join(
		s.writeFiles(),
		s.connect(broker),
		s.commands(cli, online),
		s.get("GET ", broker.HTTP, routes),
		s.commands(cli, onlineEvents),
		s.requests(broker.API, apiRequests),
		s.describedAPI(broker.API),
		s.commands(cli, onlineSchemas),
		s.requests(broker.API, requestsSchemas),
		s.commands(cli, onlineJobs),
		s.requests(broker.API, requestsJobs),
		s.commands(cli, onlineKeys),
		s.requests(broker.API, requestsKeys),
		s.flowsAndTransactions(broker, cli),
		s.requests(broker.API, requestsFilters),
		s.commands(cli, onlineFilters),
		s.requests(broker.API, requestsRewinds),
		s.commands(cli, onlineRewinds),
		s.requests(broker.API, requestsDeclarations),
		s.commands(cli, onlineDeclarations),
		s.requests(broker.API, requestsTenants),
		s.commands(cli, cleanup),
		broker.stop(),
	)
	if err != nil {
		return err
	}
	if err := storePoint(brokerBinary, s.dir, nil, "backup data"); err != nil {
		return err
	}
	return s.commands(brokerBinary, slices.Concat(offline, offlineTools, offlineStore, offlineCertificates))
}

// flowsAndTransactions runs its requests and commands while a transaction is open.
func (s *session) flowsAndTransactions(broker *server, cli string) error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	c, err := client.Open(ctx, broker.Client, client.User("admin", adminPassword))
	if err != nil {
		return err
	}
	return errors.Join(openTransaction(ctx, c), s.requests(broker.API, requestsFlows), s.commands(cli, onlineFlows), c.Close())
}

// openTransaction leaves a transaction of the ID teller open in the topic transfers. No command or route can do that.
func openTransaction(ctx context.Context, c *client.Client) error {
	p, err := c.NewTransactionalProducer(ctx, "teller", client.TransactionTimeout(time.Hour))
	if err != nil {
		return err
	}
	tx, err := p.Begin(ctx)
	if err != nil {
		return err
	}
	_, err = tx.Send(ctx, client.Message{Topic: "transfers", Value: []byte("open")})
	return err
}

func (s *session) member(brokerBinary, cli string) (err error) {
	flags, err := foundCluster(brokerBinary, s.dir)
	if err != nil {
		return err
	}
	// A running balancer adds a field to the status at times.
	node, err := launch(brokerBinary, s.dir, slices.Concat(flags, apiFlags, []string{"--cluster.balance", "off"})...)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, node.stop()) }()
	stopped := []string{"backup data survivor.tar --survivor -o json", "cluster recover --data-dir data -o json"}
	return errors.Join(node.await("/syncz"), s.connect(node), s.commands(cli, onMember), s.requests(node.API, memberRequests),
		s.get("member: GET ", node.HTTP, memberRoutes), s.commands(cli, onMemberRestores), node.stop(), s.commands(brokerBinary, stopped))
}

type session struct {
	facts  Listing
	dir    string
	env    []string
	values map[string]string // of the placeholders in its lines
}

func newSession(dir string) *session {
	return &session{facts: Listing{}, dir: dir, values: map[string]string{"LARGE": strings.Repeat("r", 5000)}}
}

// connect directs the following commands to a broker that was started in the session's directory.
func (s *session) connect(broker *server) error {
	s.env, s.values["NODE"] = adminEnv(broker.Client), broker.Client
	ports, err := os.ReadFile(filepath.Join(s.dir, "ports.json"))
	s.facts.AddFields("port file", string(ports))
	return err
}

// expand replaces the placeholders of a line.
func (s *session) expand(line string) string {
	var pairs []string
	for placeholder, value := range s.values {
		pairs = append(pairs, placeholder, value)
	}
	return strings.NewReplacer(pairs...).Replace(line)
}

// remember sets a placeholder to the group of pattern, if output matches.
func (s *session) remember(placeholder string, pattern *regexp.Regexp, output string) {
	if m := pattern.FindStringSubmatch(output); m != nil {
		s.values[placeholder] = m[1]
	}
}

var ticket = regexp.MustCompile(`"ticket":"[^"#]*#(\d+)"`)

// codesAtTimeout has the commands that end at their timeout, with the error code that shows that the broker had answered
// by then. On a busy machine the timeout can come first. These commands change nothing, so they can be repeated.
var codesAtTimeout = map[string]string{
	"consume prices -n 1 --timeout 300ms -o json":               "TIMEOUT",
	"produce events full --partition 0 --timeout 300ms -o json": "THROTTLED",
}

const attemptsAtTimeout = 5

func (s *session) command(binary, line string) (got result, err error) {
	args := strings.Fields(s.expand(line) + " -q")
	code, endsAtTimeout := codesAtTimeout[line]
	var answer string
	if strings.HasPrefix(line, "jobs cancel ") { // it asks before it ends a flow, and release 0.10.0 has no --yes
		answer = args[2] + "\n"
	}
	for range attemptsAtTimeout {
		got, err = run(binary, s.dir, s.env, answer, args...)
		if err != nil || !endsAtTimeout || strings.Contains(got.stderr, code) {
			break
		}
	}
	return got, err
}

func (s *session) commands(binary string, lines []string) error {
	for _, line := range lines {
		got, err := s.command(binary, line)
		if err != nil {
			return err
		}
		s.remember("TICKET", ticket, got.stdout)
		name, isJSON := strings.CutSuffix(line, " -o json")
		s.facts.add("%s: exit %d", name, got.exit)
		if !isJSON {
			s.facts.add("%s: prints %q", name, got.stdout)
			continue
		}
		s.facts.AddFields(name, got.stdout)
		var failure struct{ Code string }
		if json.Unmarshal([]byte(got.stderr), &failure) == nil {
			s.facts.add("%s: error code %s", name, failure.Code)
			s.facts.AddFields(name+": stderr", got.stderr)
		}
	}
	return nil
}

// AddFields adds the fields of the JSON documents in text, up to the first thing that is none.
func (l Listing) AddFields(source, text string) {
	for d := json.NewDecoder(strings.NewReader(text)); ; {
		var v any
		if d.Decode(&v) != nil {
			return
		}
		l.fields(source, "", v)
	}
}

func (l Listing) fields(source, path string, v any) {
	switch v := v.(type) {
	case map[string]any:
		for name, member := range v {
			l.fields(source, path+"."+name, member)
		}
	case []any:
		l.add("%s: %s array", source, path)
		for _, element := range v {
			l.fields(source, path+"[]", element)
		}
	case nil:
		l.add("%s: %s null", source, path)
	default:
		l.add("%s: %s %T", source, path, v)
	}
}

// get lists the answers of the monitoring listener at addr, each under prefix and its route.
func (s *session) get(prefix, addr string, routes []string) error {
	for _, route := range routes {
		answer, body, err := fetch(http.MethodGet, addr, route, "")
		if err != nil {
			return err
		}
		source, kind := prefix+route, answer.Header.Get("Content-Type")
		s.facts.add("%s: %d %s", source, answer.StatusCode, kind)
		switch {
		case strings.HasPrefix(kind, "application/json"):
			s.facts.AddFields(source, body)
		case route == "/metrics?detail=topic":
			s.series(source, body)
		}
	}
	return nil
}

var (
	sample = regexp.MustCompile(`(?m)^(\w+)(\{.*\})? `)
	label  = regexp.MustCompile(`(\w+)="[^"]*"`)

	// varying are the labels whose values depend on the build or on the requests that were sent, and buckets, which Tables lists.
	varying = []string{"version", "revision", "goversion", "op", "code", "le"}
)

func (s *session) series(source, scrape string) {
	for _, m := range sample.FindAllStringSubmatch(scrape, -1) {
		s.facts.add("%s: series %s%s", source, m[1], label.ReplaceAllStringFunc(m[2], func(pair string) string {
			if name, _, _ := strings.Cut(pair, "="); slices.Contains(varying, name) {
				return name
			}
			return pair
		}))
	}
}

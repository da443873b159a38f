//go:build clients

package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/credentials"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/stretchr/testify/require"

	wire "github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

var celeryTasks = flag.Int("celery-tasks", 0, "run the test of Celery on three nodes with this many tasks")

const accessKey, accessSecret = "DUMMY", "a-dummy-secret-for-tests"

// sqsGateway is the address of an SQS listener.
type sqsGateway struct{ SQS string }

func startSQS(t *testing.T, args ...string) sqsGateway {
	return sqsGateway{system.Serve(t, system.Gateway(t), append(args, "--sqs", anyPort)...).SQS}
}

// startSignedSQS runs a broker with authentication, and a gateway that verifies signatures.
func startSignedSQS(t *testing.T) sqsGateway {
	broker := startBroker(t, "--auth", "on")
	token := millrace(t, "user", "token", "admin", "--addr", broker.Client, "--user", "admin", "--password-file", writeFile(t, password))
	return startSQS(t, "--addr", broker.Client, "--sqs-keys", writeFile(t, accessKey+" "+accessSecret+" "+token))
}

// command prepares a client that can reach only the gateway: it has no other endpoint, credentials, proxy or metadata.
func (g sqsGateway) command(t *testing.T, program string, args ...string) *exec.Cmd {
	path, err := filepath.Abs(system.Tool(t, program))
	require.NoError(t, err)
	cmd := exec.Command(path, args...)
	cmd.Dir = "testdata"
	cmd.Env = []string{"ENDPOINT=http://" + g.SQS, "BROKER_URL=sqs://" + accessKey + ":" + accessSecret + "@" + g.SQS,
		"AWS_ACCESS_KEY_ID=" + accessKey, "AWS_SECRET_ACCESS_KEY=" + accessSecret, "AWS_SESSION_TOKEN=", "AWS_REGION=us-east-1", "AWS_DEFAULT_REGION=us-east-1",
		"AWS_EC2_METADATA_DISABLED=true", "AWS_CONFIG_FILE=/dev/null", "AWS_SHARED_CREDENTIALS_FILE=/dev/null", "NO_PROXY=*", "no_proxy=*", "PYTHONDONTWRITEBYTECODE=1"}
	return cmd
}

func TestClientsOfSQSBoto3(t *testing.T) {
	t.Parallel()
	p := system.Start(t, startSignedSQS(t).command(t, oldPython, "with_boto3.py"))
	require.Zero(t, p.Wait(t), "%s", &p.Stderr)
}

func TestClientsOfSQSConsumer(t *testing.T) {
	t.Parallel()
	p := system.Start(t, startSignedSQS(t).command(t, "node", "with_sqs_consumer.js"))
	require.Zero(t, p.Wait(t), "%s", &p.Stderr)
	want := []string{"0#2"}
	for n := 1; n < 20; n++ {
		want = append(want, fmt.Sprint(n, "#1"))
	}
	require.ElementsMatch(t, want, strings.Fields(p.Stdout.String()))
}

// celery runs testdata/celery_app.py. done is the file to which its tasks append their numbers.
type celery struct {
	t       *testing.T
	gateway sqsGateway
	done    string
}

func newCelery(t *testing.T, g sqsGateway) celery { return celery{t, g, writeFile(t, "")} }

// start runs Python in a process group of its own. kill ends that group.
func (c celery) start(args ...string) (p *system.Process, kill func()) {
	cmd := c.gateway.command(c.t, oldPython, args...)
	cmd.Env, cmd.SysProcAttr = append(cmd.Env, "DONE="+c.done), &syscall.SysProcAttr{Setpgid: true}
	p = system.Start(c.t, cmd)
	kill = func() {
		if !p.Exited() {
			require.NoError(c.t, syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL))
			<-p.Done()
		}
	}
	c.t.Cleanup(func() {
		kill()
		if c.t.Failed() {
			c.t.Logf("%s:\n%.4000s", args, &p.Stderr)
		}
	})
	return p, kill
}

func (c celery) worker() (kill func()) {
	_, kill = c.start("-m", "celery", "-A", "celery_app", "worker", "--concurrency", "2")
	return kill
}

func (c celery) send(tasks int) *system.Process {
	p, _ := c.start("celery_app.py", fmt.Sprint(tasks))
	return p
}

// fix lets task 0 succeed.
func (c celery) fix() { require.NoError(c.t, os.WriteFile(c.done+".fixed", nil, 0o600)) }

// finished returns the number of tasks that have succeeded, and of their successful runs.
func (c celery) finished() (tasks, runs int) {
	text, err := os.ReadFile(c.done)
	require.NoError(c.t, err)
	seen := map[string]bool{}
	for n := range strings.FieldsSeq(string(text)) {
		seen[n], runs = true, runs+1
	}
	return len(seen), runs
}

// await waits until n tasks have succeeded, and fails if they stop making progress.
func (c celery) await(n int) {
	for tasks := 0; tasks < n; time.Sleep(200 * time.Millisecond) {
		before := tasks
		system.Await(c.t, fmt.Sprintf("more than %d of %d tasks", before, n), func() bool { tasks, _ = c.finished(); return tasks > before })
	}
}

func TestClientsOfSQSCelery(t *testing.T) {
	t.Parallel()
	c := newCelery(t, startSignedSQS(t))
	c.fix()
	sender := c.send(20)
	c.worker()
	require.Zero(t, sender.Wait(t))
	c.await(20)
}

// createCeleryQueues creates Celery's default queue with a dead-letter queue.
func (g sqsGateway) createCeleryQueues(t *testing.T, visibility, attempts string) {
	admin := sdk.New(sdk.Options{BaseEndpoint: new("http://" + g.SQS), Region: "us-east-1", HTTPClient: &http.Client{Transport: &http.Transport{}},
		Credentials: credentials.NewStaticCredentialsProvider(accessKey, accessSecret, "")})
	for _, in := range []sdk.CreateQueueInput{{QueueName: new("dead")}, {QueueName: new("celery"), Attributes: map[string]string{"VisibilityTimeout": visibility,
		"RedrivePolicy": `{"deadLetterTargetArn":"arn:aws:sqs:us-east-1:000000000000:dead","maxReceiveCount":` + attempts + `}`}}} {
		_, err := admin.CreateQueue(t.Context(), &in)
		require.NoError(t, err)
	}
}

func TestClientsOfSQSCeleryFailedTaskIsFoundByIDAndName(t *testing.T) {
	t.Parallel()
	broker := startBroker(t, "--listen.api", anyPort)
	g := startSQS(t, "--addr", broker.Client)
	g.createCeleryQueues(t, "1", "1")
	c := newCelery(t, g)
	c.worker()
	require.Zero(t, c.send(1).Wait(t))
	found := func(query string) int {
		var dead struct {
			Letters []struct{} `json:"dead_letters"`
		}
		callAPI(t, broker.API, "/v1/topics/celery/dead-letters"+query, "", &dead)
		return len(dead.Letters)
	}
	system.Await(t, "the dead letter", func() bool { time.Sleep(200 * time.Millisecond); return found("") > 0 })
	require.Equal(t, []int{1, 1, 0}, []int{found("?contains=task-0"), found("?contains=%22job%22"), found("?contains=task-1")})
}

// callAPI decodes the answer of the console's API. A body makes the request a POST.
func callAPI(t *testing.T, addr, path, body string, answer any) {
	t.Helper()
	status, text := 0, ""
	if body == "" {
		status, text = get(t, addr, path)
	} else {
		response, err := http.Post("http://"+addr+path, "application/json", strings.NewReader(body))
		require.NoError(t, err)
		defer response.Body.Close()
		data, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		status, text = response.StatusCode, string(data)
	}
	require.Equal(t, http.StatusOK, status, text)
	require.NoError(t, json.Unmarshal([]byte(text), answer))
}

func TestCeleryLosesNoTaskWhenALeaderAndAWorkerAreKilled(t *testing.T) {
	tasks := *celeryTasks
	if tasks == 0 {
		t.Skip("runs in make celery-proof")
	}
	nodes := system.StartCluster(t, system.ClusterOptions{API: true})
	api := nodes[0].API
	g := startSQS(t, "--addr", nodes.Clients())
	g.createCeleryQueues(t, "15", "4")

	c := newCelery(t, g)
	sender, killWorker := c.send(tasks), c.worker()
	c.worker()
	c.await(tasks / 4)
	var cluster struct {
		Status struct{ Partitions []struct{ Leader string } }
	}
	callAPI(t, api, "/v1/cluster?topic=celery", "", &cluster)
	leader := nodes.Index(cluster.Status.Partitions[0].Leader)
	nodes[leader].Kill()
	api = nodes[(leader+1)%len(nodes)].API
	c.await(tasks / 2)
	killWorker()
	c.await(tasks - 1)
	require.Zero(t, sender.Wait(t))

	var dead struct {
		Letters []struct{ Origin string } `json:"dead_letters"`
	}
	system.Await(t, "the dead letter", func() bool {
		time.Sleep(200 * time.Millisecond)
		callAPI(t, api, "/v1/topics/celery/dead-letters", "", &dead)
		return len(dead.Letters) > 0
	})
	require.Len(t, dead.Letters, 1)
	origin, err := wire.ParseAddress(dead.Letters[0].Origin)
	require.NoError(t, err)
	var trace struct{ Events []struct{ Event string } }
	callAPI(t, api, fmt.Sprint("/v1/topics/celery/trace?offset=", origin.Offset), "", &trace)
	require.Regexp(t, `PUBLISHED(.*DELIVERED){4}.*(DYING|DEAD)`, fmt.Sprint(trace.Events))

	c.fix()
	var redrive struct{ Moved int }
	callAPI(t, api, "/v1/topics/celery/dead-letters/redrive", fmt.Sprintf(`{"letters":[%q]}`, dead.Letters[0].Origin), &redrive)
	require.Equal(t, 1, redrive.Moved)
	c.await(tasks)
	_, runs := c.finished()
	t.Logf("%d tasks succeeded in %d runs", tasks, runs)
}

package sqs

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// A move task is a redrive that one gateway runs. Its record is a label of the dead-letter queue, so every gateway can
// list it. A request to cancel is a second label, so that only the task's runner writes the record.
const (
	taskLabel   = "move."   // and the task's ID
	cancelLabel = "cancel." // and the task's ID

	keptTasks   = 10  // of a queue
	maxMoves    = 100 // that a gateway runs at once
	maxMoveRate = 500

	taskTimeout = time.Minute // after which a task without a report has lost its gateway
)

type taskStatus string

const (
	running    taskStatus = "RUNNING"
	cancelling taskStatus = "CANCELLING"
	cancelled  taskStatus = "CANCELLED"
	completed  taskStatus = "COMPLETED"
	failed     taskStatus = "FAILED"
)

// taskEntry is a task as ListMessageMoveTasks shows it.
type taskEntry struct {
	TaskHandle       string `json:",omitempty" xml:",omitempty"`
	Status           taskStatus
	SourceArn        string
	DestinationArn   string `json:",omitempty" xml:",omitempty"`
	Rate             int    `json:"MaxNumberOfMessagesPerSecond,omitempty" xml:"MaxNumberOfMessagesPerSecond,omitempty"`
	Moved            uint64 `json:"ApproximateNumberOfMessagesMoved" xml:"ApproximateNumberOfMessagesMoved"`
	ToMove           uint64 `json:"ApproximateNumberOfMessagesToMove" xml:"ApproximateNumberOfMessagesToMove"`
	FailureReason    string `json:",omitempty" xml:",omitempty"`
	StartedTimestamp int64  // ms since 1970
}

// task is the stored record.
type task struct {
	taskEntry
	Reported time.Time
	Resume   *resumption `json:",omitempty"` // nil in a stored task of an early release, which cannot be resumed

	id, source string
}

func (t task) active() bool { return t.Status == running || t.Status == cancelling }

func (t task) handle() string {
	return base64.RawURLEncoding.EncodeToString([]byte(t.id + " " + t.source))
}

// tasksOf returns the move tasks of a queue, newest first. A task whose gateway has stopped is still stored as running,
// so its status is derived here from its last report and any request to cancel.
func (x *exchange) tasksOf(source string) (list []task, err error) {
	stored, err := x.labelsOf(source)
	for name, value := range stored.Labels {
		id, isTask := strings.CutPrefix(name, taskLabel)
		t := task{id: id, source: source}
		if !isTask || json.Unmarshal([]byte(value), &t) != nil {
			continue
		}
		switch {
		case t.Status != running:
		case t.abandoned() && !x.canResume(t):
			t.Status, t.FailureReason = failed, errGatewayStopped.Error()
		case t.abandoned() && stored.Labels[cancelLabel+id] != "":
			t.Status = cancelled
		case stored.Labels[cancelLabel+id] != "":
			t.Status = cancelling
		}
		list = append(list, t)
	}
	slices.SortFunc(list, func(a, b task) int { return cmp.Compare(b.id, a.id) }) // an ID begins with its time
	for i := 1; i < len(list); i++ {
		// Only the newest task can be resumed. An older abandoned one has failed: a gateway that could not resume it has
		// started another.
		if list[i].abandoned() {
			list[i].Status, list[i].FailureReason = failed, errGatewayStopped.Error()
		}
	}
	return list, asResource("SourceArn", err)
}

// saveTask stores a move task's record with the current time as its last report, which tells other gateways that the
// task is alive. The labels in remove, those of old tasks, are deleted in the same request.
func (x *exchange) saveTask(t task, remove []string) error {
	t.Reported = time.Now()
	return x.storeTask(t, remove)
}

// storeTask writes a move task's record, as JSON, into a label of its source queue, and deletes the labels in remove.
// Unlike saveTask, it leaves the time of the last report as the caller has set it.
func (x *exchange) storeTask(t task, remove []string) error {
	text, err := json.Marshal(t)
	if err != nil {
		return err
	}
	return x.label(t.source, remove, settingrules.Labels{taskLabel + t.id: string(text)})
}

// asResource converts the error for a missing queue to ResourceNotFoundException, which the actions of move tasks use
// instead of QueueDoesNotExist. parameter names the request's parameter with the queue. Other errors are returned
// unchanged.
func asResource(parameter string, err error) error {
	if isMissing(err) {
		return resourceNotFound.errorf("The resource that you specified for the %s parameter doesn't exist.", parameter)
	}
	return err
}

// existingQueue returns the name of the queue that a parameter has the ARN of.
func (x *exchange) existingQueue(parameter, arn string) (string, error) {
	name := queueOfARN(arn)
	if name == "" {
		return "", invalidParameter.errorf("The parameter %s must be the ARN of a queue.", parameter)
	}
	_, err := x.labelsOf(name)
	return name, asResource(parameter, err)
}

type startTaskInput struct {
	SourceArn, DestinationArn    string
	MaxNumberOfMessagesPerSecond *int
}

type taskHandle struct{ TaskHandle string }

// startMessageMoveTask starts moving the messages of a dead-letter queue, in the background, and returns the task's
// handle.
func startMessageMoveTask(x *exchange, in *startTaskInput) (out taskHandle, err error) {
	t, err := x.newTask(in)
	if err != nil {
		return out, err
	}
	// The task runs in the background, so a missing right is reported now.
	read := rpc.PreflightOf(protocol.OpPeek, 0, &protocol.Peek{Name: deadLetterSubscription})
	if err := x.ask(protocol.OpPreflight, 0, t.source, read, nil); err != nil {
		return out, err
	}
	letters, err := x.letterSubscription(t.source)
	if err != nil {
		return out, err
	}
	if err := x.makeResumable(&t, letters.Counts.Acked); err != nil {
		return out, err
	}
	return taskHandle{t.handle()}, x.startMover(t, letters.Counts.Acked, x.register)
}

// newTask validates the parameters of StartMessageMoveTask, and returns the record of a running task, which is not
// stored yet. The number of messages to move is the number that are ready in the source queue now.
func (x *exchange) newTask(in *startTaskInput) (t task, err error) {
	now := time.Now()
	t = task{id: newID(now), taskEntry: taskEntry{Status: running, SourceArn: in.SourceArn, DestinationArn: in.DestinationArn, StartedTimestamp: now.UnixMilli()}}
	if t.Rate, err = bounded("MaxNumberOfMessagesPerSecond", in.MaxNumberOfMessagesPerSecond, 1, maxMoveRate, 0); err != nil {
		return t, err
	}
	if t.source, err = x.existingQueue("SourceArn", in.SourceArn); err != nil {
		return t, err
	}
	if in.DestinationArn != "" {
		to, err := x.existingQueue("DestinationArn", in.DestinationArn)
		if err != nil {
			return t, err
		}
		if to == t.source || isFIFO(to) != isFIFO(t.source) {
			return t, invalidParameter.errorf("The destination must be another queue of the same type.")
		}
	}
	info, err := x.showSubscription(t.source, subscription)
	t.ToMove = info.Counts.Ready
	return t, err
}

// letterSubscription describes the subscription from which a move task reads a dead-letter queue. The broker creates
// that subscription with the first dead letter, so it is missing if the queue has only been sent messages directly. In
// that case it is created here, provided that some queue names this one as its dead-letter queue, as SQS requires.
func (x *exchange) letterSubscription(name string) (protocol.SubscriptionInfo, error) {
	info, err := x.showSubscription(name, deadLetterSubscription)
	if !isMissing(err) {
		return info, err
	}
	sources, err := listDeadLetterSourceQueues(x, &sourcesInput{queueInput{name}, pageInput{MaxResults: new(1)}})
	if err != nil {
		return info, err
	}
	if len(sources.QueueURLs) == 0 {
		return info, invalidParameter.errorf("Source queue must be configured as a Dead Letter Queue.")
	}
	spec := &protocol.SubscriptionSpec{Name: deadLetterSubscription, From: protocol.Start, DeadLetter: protocol.NoDeadLetter}
	err = x.ask(protocol.OpSubscriptionCreate, protocol.SubscriptionIfMissing, name, spec, &info)
	return info, err
}

// register stores a new move task, and removes the oldest records so that the queue keeps keptTasks. SQS allows one
// active task for a queue, so it refuses if there is one, and resumes that one if its gateway has stopped. Two tasks
// that start at the same moment may both pass, and then share the messages without harm.
func (x *exchange) register(t task) error {
	earlier, err := x.tasksOf(t.source)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(earlier, task.active) {
		x.resume(x.context(), earlier)
		return invalidParameter.errorf("There is already a task running. Only one active task is allowed for a source queue arn at a given time.")
	}
	var remove []string
	for _, old := range earlier[min(len(earlier), keptTasks-1):] {
		// One request changes at most MaxLabels labels: here two more to remove, and the new task's own.
		if len(remove)+3 <= settingrules.MaxLabels {
			remove = append(remove, taskLabel+old.id, cancelLabel+old.id)
		}
	}
	return x.saveTask(t, remove)
}

type listTasksInput struct {
	SourceArn  string
	MaxResults *int
}

type listTasksResult struct {
	Results []taskEntry `xml:"ListMessageMoveTasksResultEntry"`
}

// listMessageMoveTasks serves ListMessageMoveTasks, with the newest task first. As in SQS, only a running task shows
// the handle with which it can be cancelled. If the newest task has lost its gateway, this gateway also resumes it.
func listMessageMoveTasks(x *exchange, in *listTasksInput) (out listTasksResult, err error) {
	limit, limitErr := bounded("MaxResults", in.MaxResults, 1, keptTasks, 1)
	source, err := x.existingQueue("SourceArn", in.SourceArn)
	if err := cmp.Or(limitErr, err); err != nil {
		return out, err
	}
	list, err := x.tasksOf(source)
	x.resume(x.context(), list)
	out.Results = []taskEntry{}
	for _, t := range list[:min(len(list), limit)] {
		if t.Status == running {
			t.TaskHandle = t.handle()
		}
		out.Results = append(out.Results, t.taskEntry)
	}
	return out, err
}

type cancelTaskResult struct{ ApproximateNumberOfMessagesMoved uint64 }

// cancelMessageMoveTask asks an active task to stop. Any gateway may be running it, so this only sets a label, which
// the task's mover polls.
func cancelMessageMoveTask(x *exchange, in *taskHandle) (out cancelTaskResult, err error) {
	text, err := base64.RawURLEncoding.DecodeString(in.TaskHandle)
	id, source, _ := strings.Cut(string(text), " ")
	if errors.Join(err, protocol.ValidClientTopic(source)) != nil {
		return out, invalidParameter.errorf("Value for parameter TaskHandle is invalid.")
	}
	list, err := x.tasksOf(source)
	if err != nil {
		return out, err
	}
	i := slices.IndexFunc(list, func(t task) bool { return t.id == id && t.active() })
	if i < 0 {
		return out, resourceNotFound.errorf("Task does not exist or has ended.")
	}
	return cancelTaskResult{list[i].Moved}, x.label(source, nil, settingrules.Labels{cancelLabel + id: "true"})
}

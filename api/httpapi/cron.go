package httpapi

import (
	"cmp"
	"net/http"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// maxCronBytes bounds the body of a definition: one byte of a message takes up to six in JSON.
const maxCronBytes = 8 * cronwire.MaxMessage

func cronRoutes() []*route {
	const (
		list = "/v1/topics/{topic}/cron"
		one  = list + "/{name}"
	)
	return tagged("recurring schedules",
		newRoute("GET /v1/cron", "listAllCron", onSomeTopic(protocol.OpCronList), "List the recurring schedules of all topics\nA page ends after 1,000 topics or 2 s, so it can be empty and still have next.", withClient(listAllCron)),
		newRoute("GET "+list, "listCron", onTopic(protocol.OpCronList), "List the recurring schedules of a topic", withClient(listCron)),
		newRoute("PUT "+one, "putCron", onTopic(protocol.OpCronPut), "Create or update a recurring schedule\nGive either cron or every. Repeating a definition changes nothing, "+
			"and an update keeps a pause.", withClient(putCron), bodyLimit(maxCronBytes)),
		newRoute("GET "+one, "getCron", onTopic(protocol.OpCronList), "Show a recurring schedule and its next times", withClient(getCron)),
		newRoute("POST "+one+"/run", "runCron", cronRunner, "Publish a schedule's message now\n"+
			"The header x-cron-time has the present time, and x-cron-manual is true. The schedule may be paused, "+
			"and it does not change. Each request publishes a message.", withClient(runCron)),
		newRoute("POST "+one+"/pause", "pauseCron", onTopic(protocol.OpCronPause), "Pause a recurring schedule\nOccurrences during the pause never fire.", withClient(pauseCron)),
		newRoute("POST "+one+"/resume", "resumeCron", onTopic(protocol.OpCronPause), "Resume a recurring schedule", withClient(resumeCron)),
		newRoute("DELETE "+one, "deleteCron", onTopic(protocol.OpCronDelete), "Delete a recurring schedule\nIts messages stay in the topic.", withClient(deleteCron),
			describedBy(describeDeleteCron)))
}

type cronPath struct {
	topicPath
	Name string `path:"name"`
}

type cronSchedule struct {
	Topic     string    `json:"topic"`
	Name      string    `json:"name"`
	Cron      string    `json:"cron" doc:"An interval is written as @every 90s."`
	Zone      string    `json:"zone"`
	Missed    string    `json:"missed" enum:"latest,all,skip"`
	Lane      string    `json:"lane,omitzero" enum:"critical,high,low,background" doc:"The priority, unless it is normal."`
	Owner     string    `json:"owner,omitzero" doc:"The user whose rights and quotas apply: the one who last changed the definition."`
	Revision  uint64    `json:"revision,omitzero" doc:"The application's number for the definition."`
	Paused    bool      `json:"paused"`
	Partition uint32    `json:"partition" doc:"Of the next occurrence."`
	NextTimes []instant `json:"next_times" doc:"Upcoming occurrences; none while paused."`
	Last      instant   `json:"last,omitzero" doc:"The last occurrence that fired."`
	Fired     uint64    `json:"fired"`
	Skipped   uint64    `json:"skipped" doc:"Missed occurrences that were not published."`
	Pending   instant   `json:"pending,omitzero" doc:"An occurrence whose message is not yet known to be published."`
	Problem   string    `json:"problem,omitzero" doc:"Why the schedule does not publish."`
}

// describeCron converts a recurring schedule to its JSON response. The message's key, value and headers are included
// only if the caller may read the topic.
func describeCron(info *client.CronInfo) (out withContent[cronSchedule], err error) {
	out.fields = cronSchedule{Topic: info.Topic, Name: info.Name, Cron: info.Expression, Zone: info.Zone, Missed: info.Missed.String(),
		Lane: laneText(info.Lane.Number()), Owner: info.Owner, Revision: info.Revision, Paused: info.Paused, Partition: info.Partition, NextTimes: []instant{}, Last: instantOf(info.Last),
		Fired: info.Fired, Skipped: info.Skipped, Pending: instantOf(info.Pending), Problem: info.Problem}
	for _, t := range info.Next {
		out.fields.NextTimes = append(out.fields.NextTimes, instantOf(t))
	}
	if !info.MessageHidden {
		out.content.text, err = recordjson.AppendCronContent(nil, &info.Cron)
	}
	return out, err
}

// cronResponse converts the result of a client call about one schedule to the response, and passes its error on.
func cronResponse(info client.CronInfo, err error) (withContent[cronSchedule], error) {
	if err != nil {
		return withContent[cronSchedule]{}, err
	}
	return describeCron(&info)
}

type listCronInput struct {
	topicPath
	page
}

type cronList struct {
	Schedules []withContent[cronSchedule] `json:"schedules" doc:"Without key, value and headers if the caller may not read the topic."`
	paged
}

// listCron returns a page of a topic's recurring schedules. The cursor is the name of the last one.
func listCron(a admin, in *listCronInput) (cronList, error) {
	out := cronList{Schedules: []withContent[cronSchedule]{}}
	full, err := a.addCron(&out, in.Topic, in.After, in.Limit)
	if full {
		out.Next = out.Schedules[len(out.Schedules)-1].fields.Name
	}
	return out, err
}

// addCron appends to out the schedules of a topic whose names follow after, and counts their messages against the
// memory budget. full reports that the page ended first, because it has limit schedules or as many bytes as a response
// may.
func (a admin) addCron(out *cronList, topic, after string, limit uint32) (full bool, err error) {
	size := 0
	for i := range out.Schedules {
		size += out.Schedules[i].content.size()
	}
	for info, err := range a.CronsAfter(a.ctx, topic, after) {
		s, err := cronResponse(info, err)
		if err != nil {
			return false, err
		}
		if len(out.Schedules) == int(limit) || a.quota.ReplyFull(size) {
			return true, nil
		}
		a.quota.Hold(s.content.size())
		out.Schedules, size = append(out.Schedules, s), size+s.content.size()
	}
	return false, nil
}

type allCronList struct {
	cronList
	Unavailable []string `json:"unavailable" doc:"Topics whose schedules could not be read, because partition 0 is not served."`
}

func (l allCronList) encode() (messageLines, error) { return encodeList(&l, &l.Schedules) }

// listAllCron lists a page of the schedules of all topics. A topic whose schedules cannot be read is named in
// Unavailable, so that it does not hide the others.
func listAllCron(a admin, in *page) (out allCronList, err error) {
	out = allCronList{cronList{Schedules: []withContent[cronSchedule]{}}, []string{}}
	view, err := a.outagesOnDemand()
	if err != nil {
		return out, err
	}
	out.Next, err = a.pageOfTopics(in, everyTopic, func(topic, after string) (string, error) {
		// A topic's schedules are kept in its partition 0.
		if view.Skip(topic, 0) {
			out.Unavailable = append(out.Unavailable, topic)
			return "", nil
		}
		full, err := a.addCron(&out.cronList, topic, after, in.Limit)
		if full {
			last := &out.Schedules[len(out.Schedules)-1].fields
			return last.Topic + "/" + last.Name, nil
		}
		// Only a failure of the server is specific to this topic. Other errors are passed on.
		if err == nil || a.ctx.Err() != nil || problemOf(err).Status < http.StatusInternalServerError {
			return "", err
		}
		out.Unavailable = append(out.Unavailable, topic)
		return "", nil
	})
	return out, err
}

// headerList is headers in the form of a message's JSON.
type headerList []client.Header

// UnmarshalJSON reads the headers as a batch line's are read.
func (h *headerList) UnmarshalJSON(raw []byte) (err error) {
	*h, err = recordjson.Headers(raw)
	return err
}

func (headerList) schema(g *generator) *schema {
	return &schema{AnyOf: []*schema{{Type: "array", Items: g.header()}, {Type: "object", Description: "Values by name."}}}
}

type putCronInput struct {
	cronPath
	Cron        string     `json:"cron" doc:"Five cron fields, as in 0 9 * * MON-FRI, or a shorthand such as @daily."`
	Zone        string     `json:"zone" doc:"Of cron: an IANA name such as Europe/Berlin. Default: UTC."`
	Every       duration   `json:"every" doc:"Whole seconds; occurrences are its multiples since 1970."`
	Missed      string     `json:"missed" enum:"latest,all,skip" default:"latest" doc:"Which occurrences are published if they are more than a minute late."`
	Key         literal    `json:"key" long:"yes" doc:"Chooses the partition. Without a key, the name does."`
	KeyBase64   encoded    `json:"key_base64" long:"yes" doc:"Instead of key."`
	Value       literal    `json:"value" long:"yes" doc:"JSON other than a string is stored as it is written. Default: empty."`
	ValueBase64 encoded    `json:"value_base64" long:"yes" doc:"Instead of value."`
	Headers     headerList `json:"headers"`
	Priority    string     `json:"priority" enum:"critical,high,normal,low,background" default:"normal"`
	Revision    *uint64    `json:"revision" doc:"Numbers the definition, from 1. If the schedule has a higher revision, or was deleted with one, nothing changes."`
}

type cronChange struct {
	Created  bool                      `json:"created"`
	Changed  bool                      `json:"changed" doc:"false if the schedule already had this definition."`
	Schedule withContent[cronSchedule] `json:"schedule" doc:"If a newer revision has deleted it, only topic, name and revision have a meaning."`
	Warning  string                    `json:"warning,omitzero" doc:"A newer revision is in force."`
}

// putCron creates or updates a schedule. If the schedule has a newer revision than the request, nothing changes and the
// response has a warning.
func putCron(a admin, in *putCronInput) (out cronChange, err error) {
	key, keyErr := eitherForm("key", in.Key, "key_base64", in.KeyBase64)
	value, valueErr := eitherForm("value", in.Value, "value_base64", in.ValueBase64)
	missed, missedErr := cronwire.ParseMissed(in.Missed)
	lane, laneErr := client.ParseLane(in.Priority)
	declared, revisionErr := revisionOf(in.Revision)
	if err := cmp.Or(keyErr, valueErr, missedErr, laneErr, revisionErr); err != nil {
		return out, err
	}
	if in.Every != 0 && in.Zone != "" && in.Zone != "UTC" {
		return out, badRequest(`"zone" would be ignored: it applies to "cron", not to "every"`)
	}
	result, err := a.PutCron(a.ctx, client.Cron{Topic: in.Topic, Name: in.Name, Expression: in.Cron, Zone: in.Zone, Every: time.Duration(in.Every),
		Missed: client.CronMissed(missed), Key: key, Value: append([]byte{}, value...), Headers: in.Headers, Lane: lane, Revision: declared})
	out.Warning = settingrules.RevisionComparison{Declared: declared, InForce: result.Revision}.Warning()
	out.Created, out.Changed = result.Created, result.Changed
	out.Schedule, err = cronResponse(result.CronInfo, err)
	return out, err
}

type getCronInput struct {
	cronPath
	Times uint32 `query:"times" default:"5" range:"1-100" doc:"The number of upcoming occurrences."`
}

func getCron(a admin, in *getCronInput) (withContent[cronSchedule], error) {
	return cronResponse(a.DescribeCron(a.ctx, in.Topic, in.Name, int(in.Times)))
}

type cronRun struct {
	Partition uint32 `json:"partition"`
	Offset    uint64 `json:"offset"`
	TopicID   id     `json:"topic_id" doc:"Pass it with a position when you ask for a job's status."`
}

func runCron(a admin, in *cronPath) (cronRun, error) {
	// This comes first, because an error after the publish would make the caller run the job again.
	topic, err := a.DescribeTopic(a.ctx, in.Topic)
	if err != nil {
		return cronRun{}, err
	}
	ack, err := a.RunCron(a.ctx, in.Topic, in.Name)
	return cronRun{Partition: ack.Partition, Offset: ack.Offset, TopicID: id(topic.ID)}, err
}

func pauseCron(a admin, in *cronPath) (withContent[cronSchedule], error) {
	return cronResponse(a.PauseCron(a.ctx, in.Topic, in.Name))
}

func resumeCron(a admin, in *cronPath) (withContent[cronSchedule], error) {
	return cronResponse(a.ResumeCron(a.ctx, in.Topic, in.Name))
}

type deleteCronInput struct {
	cronPath
	Revision *uint64 `query:"revision" doc:"Keep a schedule that has a higher revision, and keep lower revisions from creating it again. The schedule need not exist."`
}

const headerRevision = "Millrace-Revision"

func describeDeleteCron(_ *generator, op *operation) {
	op.Responses["204"].Headers = map[string]parameter{
		headerRevision: {Description: "With revision: the one in force. If it is higher, nothing has changed.", Schema: &schema{Type: "integer"}},
	}
}

// deleteCron deletes a schedule. With a revision, a newer schedule is kept, and a header tells the client which
// revision is in force.
func deleteCron(a admin, in *deleteCronInput) (noContent, error) {
	if in.Revision != nil {
		if a.r.URL.Query().Has(bindingParameter.Name) {
			return noContent{}, badRequest(`give either "revision" or "binding"`)
		}
		inForce, err := a.DeleteCronAtRevision(a.ctx, in.Topic, in.Name, *in.Revision)
		if err == nil {
			a.w.Header().Set(headerRevision, strconv.FormatUint(inForce, 10))
		}
		return noContent{}, err
	}
	return noContent{}, a.DeleteCron(a.ctx, in.Topic, in.Name)
}

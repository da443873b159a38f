package httpapi

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/api/setting"
	"github.com/millrace-mq/millrace/internal/api/trimreason"
	"github.com/millrace-mq/millrace/protocol"
)

type nameFilter struct {
	Contains string `query:"contains" doc:"Only names that contain this text, in any case."`
}

func (f *nameFilter) matches(name string) bool {
	return f.Contains == "" || strings.Contains(strings.ToLower(name), strings.ToLower(f.Contains))
}

type listTopicsInput struct {
	page
	nameFilter
	Sort string `query:"sort" default:"name" enum:"name,bytes,messages" doc:"bytes and messages sort the largest first."`
}

type topicSummary struct {
	Name       string `json:"name"`
	Partitions uint32 `json:"partitions"`
	Messages   uint64 `json:"messages" doc:"Offsets between start and end."`
	Bytes      uint64 `json:"bytes"`
}

type topicList struct {
	Topics []topicSummary `json:"topics"`
	Total  int            `json:"total" doc:"Topics that match, on all pages."`
	paged
}

func listTopics(a admin, in *listTopicsInput) (topicList, error) {
	all := []topicSummary{}
	for t, err := range a.Topics(a.ctx) {
		if err != nil {
			return topicList{}, err
		}
		if in.matches(t.Name) {
			all = append(all, topicSummary{t.Name, t.Partitions, t.Records, t.Bytes})
		}
	}
	rest := all
	if in.Sort == "name" {
		for len(rest) > 0 && rest[0].Name <= in.After {
			rest = rest[1:]
		}
	} else {
		slices.SortStableFunc(all, func(a, b topicSummary) int {
			if in.Sort == "bytes" {
				return cmp.Compare(b.Bytes, a.Bytes)
			}
			return cmp.Compare(b.Messages, a.Messages)
		})
		rest = all[slices.IndexFunc(all, func(t topicSummary) bool { return t.Name == in.After })+1:]
	}
	out := topicList{Topics: rest[:min(len(rest), int(in.Limit))], Total: len(all)}
	if len(rest) > len(out.Topics) {
		out.Next = rest[in.Limit-1].Name
	}
	return out, nil
}

type topic struct {
	Name          string            `json:"name"`
	ID            id                `json:"id" doc:"Differs after the topic is deleted and created again."`
	Messages      uint64            `json:"messages"`
	Bytes         uint64            `json:"bytes"`
	ArchivedBytes uint64            `json:"archived_bytes"`
	Settings      map[string]string `json:"settings"`
	Partitions    []partition       `json:"partitions"`
	Holds         []hold            `json:"holds" doc:"What keeps retention from removing segments."`
}

type partition struct {
	Partition uint32  `json:"partition"`
	State     string  `json:"state" doc:"ok, read-only or failed."`
	Start     uint64  `json:"start"`
	End       uint64  `json:"end" doc:"The offset of the next message."`
	Durable   uint64  `json:"durable"`
	Bytes     uint64  `json:"bytes"`
	Segments  uint32  `json:"segments"`
	Newest    instant `json:"newest,omitzero" doc:"The time of the last append."`
}

type hold struct {
	Partition uint32  `json:"partition"`
	By        string  `json:"by"`
	Queue     string  `json:"queue,omitzero"`
	Offset    uint64  `json:"offset"`
	Since     instant `json:"since,omitzero"`
	Bytes     uint64  `json:"bytes"`
}

func topicOf(info protocol.TopicInfo, err error) (topic, error) {
	t := topic{Name: info.Name, ID: id(info.ID), ArchivedBytes: info.ArchivedBytes, Settings: settingTexts(info.Settings), Partitions: []partition{}, Holds: []hold{}}
	for n, p := range info.Partitions {
		t.Partitions = append(t.Partitions, partition{uint32(n), p.State.String(), p.Start, p.End, p.Durable, p.Bytes, p.Segments, instant(p.Newest)})
		t.Messages, t.Bytes = t.Messages+p.End-p.Start, t.Bytes+p.Bytes
	}
	for _, h := range info.Holds {
		t.Holds = append(t.Holds, hold{h.Partition, h.By.String(), h.Subscription, h.Offset, instant(h.Since), h.Bytes})
	}
	return t, err
}

type createTopicInput struct {
	Name      string   `json:"name" required:"yes"`
	Settings  settings `json:"settings" doc:"For example {\"partitions\":8,\"retention\":\"7d\"}. See /v1/settings."`
	IfMissing bool     `json:"if_missing" doc:"Accept a topic that exists with these settings."`
}

func createTopic(a admin, in *createTopicInput) (topic, error) {
	list, err := in.Settings.parse(protocol.Settings)
	if err != nil {
		return topic{}, err
	}
	defer a.sessions.TopicsChanged()
	info, err := a.CreateTopic(a.ctx, in.Name, list, in.IfMissing)
	if errors.Is(err, client.ErrTopicDiffers) {
		err = &protocol.Error{Code: protocol.Exists, Detail: err.Error()}
	}
	return topicOf(info, err)
}

func getTopic(a admin, in *topicPath) (topic, error) {
	return topicOf(a.DescribeTopic(a.ctx, in.Topic))
}

type alterTopicInput struct {
	topicPath
	Settings settings `json:"settings" required:"yes" doc:"Settings that are not named keep their values."`
}

func alterTopic(a admin, in *alterTopicInput) (topic, error) {
	list, err := in.Settings.parse(protocol.Settings)
	if err != nil {
		return topic{}, err
	}
	defer a.sessions.TopicsChanged()
	return topicOf(a.AlterTopic(a.ctx, in.Topic, list))
}

type deleteTopicInput struct {
	topicPath
	Force bool `query:"force" doc:"Discard messages of transactions that have not reached other topics."`
}

func deleteTopic(a admin, in *deleteTopicInput) (noContent, error) {
	defer a.sessions.TopicsChanged()
	if in.Force {
		return noContent{}, a.ForceDeleteTopic(a.ctx, in.Topic)
	}
	return noContent{}, a.DeleteTopic(a.ctx, in.Topic)
}

// orAll returns the chosen partition or protocol.AllPartitions.
func (c *partitionChoice) orAll() uint32 {
	if c.Partition == nil {
		return protocol.AllPartitions
	}
	return *c.Partition
}

// partitions lists the chosen partitions of a topic.
func (a admin) partitions(topic string, c partitionChoice) ([]uint32, error) {
	if c.Partition != nil {
		return []uint32{*c.Partition}, nil
	}
	info, err := a.DescribeTopic(a.ctx, topic)
	list := make([]uint32, len(info.Partitions))
	for n := range list {
		list[n] = uint32(n)
	}
	return list, err
}

type compactInput struct {
	topicPath
	partitionChoice
	Preview bool `query:"preview" json:"preview" doc:"Report without changing anything."`
}

type trimInput struct {
	compactInput
	Before position `json:"before" required:"yes" doc:"The segment that holds this position stays."`
}

type cleanup struct {
	Partitions []cleanedPartition `json:"partitions"`
}

type cleanedPartition struct {
	Partition uint32 `json:"partition"`
	Code      string `json:"code,omitzero" doc:"Why it failed in this partition."`
	Detail    string `json:"detail,omitzero" doc:"The reason for a trim's code, if known; given for at most 16 partitions."`
	State     string `json:"state" doc:"Of compaction: idle, queued or running."`
	Start     uint64 `json:"start" doc:"The first offset afterwards; for a trim, in the log or its archive."`
	Messages  uint64 `json:"messages_removed" doc:"By the trim, including archived messages, or by the last compaction that ended."`
	Bytes     uint64 `json:"bytes_removed"`
}

func cleanupOf(items []protocol.CleanupItem, err error) (cleanup, error) {
	out := cleanup{Partitions: make([]cleanedPartition, len(items))}
	for i, it := range items {
		out.Partitions[i] = cleanedPartition{it.Partition, "", "", it.State.String(), it.Start, it.Records, it.Freed}
		if it.Status != protocol.OK {
			out.Partitions[i].Code = it.Status.Name()
		}
	}
	return out, err
}

func trimTopic(a admin, in *trimInput) (cleanup, error) {
	to := in.Before.at(a.now())
	items, err := a.TrimTopic(a.ctx, in.Topic, in.orAll(), to, in.Preview)
	reasons := trimreason.Find(a.ctx, a.Client, in.Topic, to, items)
	out, err := cleanupOf(items, err)
	for i, it := range items {
		if e := reasons[it.Partition]; e != nil {
			out.Partitions[i].Detail = e.Text()
		}
	}
	return out, err
}

func compactTopic(a admin, in *compactInput) (cleanup, error) {
	if in.Preview {
		return cleanupOf(a.Compaction(a.ctx, in.Topic, in.orAll()))
	}
	return cleanupOf(a.CompactTopic(a.ctx, in.Topic, in.orAll()))
}

type settingList struct {
	Topic []settingSpec `json:"topic"`
	Queue []settingSpec `json:"queue"`
}

type settingSpec struct {
	Name        string   `json:"name"`
	Description string   `json:"description"`
	Default     string   `json:"default" doc:"A broker's configuration may set other defaults for topics."`
	Values      string   `json:"values" doc:"The valid range, in words."`
	Choices     []string `json:"choices,omitzero"`
}

func listSettings(*exchange, *struct{}) (settingList, error) {
	describe := func(table []protocol.SettingSpec) (list []settingSpec) {
		for i := range table {
			spec := &table[i]
			choices := map[string][]string{"level": setting.LevelNames, "cleanup": setting.CleanupNames}[spec.Unit]
			if choices == nil {
				choices = setting.Words(spec)
			}
			if setting.IsSwitch(spec) {
				choices = []string{"no", "yes"}
			}
			list = append(list, settingSpec{spec.Name, spec.Text, setting.Text(spec, spec.Default), setting.Bounds(spec), choices})
		}
		return list
	}
	return settingList{describe(protocol.Settings), describe(protocol.QueueSettings)}, nil
}

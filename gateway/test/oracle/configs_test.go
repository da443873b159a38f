package oracle

import (
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

var configScenarios = []scenario{
	// MirrorMaker sets or deletes each config that its source describes.
	{name: "every topic config of Kafka", run: func(s *side) {
		s.create(1)
		configs := newSide(s.t, s.kafka, s.topic).configs()
		s.note(len(configs), "configs")
		for _, name := range slices.Sorted(maps.Keys(configs)) {
			set, deleted := s.setConfig(name, configs[name]), s.deleteConfig(name)
			if set != 0 || deleted != 0 {
				s.note(name, set, deleted)
			}
		}
	}},
	{name: "the configs of a new topic", run: func(s *side) {
		s.create(1)
		// These have an effect, and show millrace's own defaults.
		own := regexp.MustCompile(`^(retention\.|segment\.(bytes|ms)|max\.message\.bytes|message\.timestamp\.after)`)
		configs := s.configs()
		for _, name := range slices.Sorted(maps.Keys(configs)) {
			if own.MatchString(name) {
				s.note(name)
			} else {
				s.note(name, configs[name])
			}
		}
	}},
	{name: "appending to lists", run: func(s *side) {
		s.create(1)
		for _, change := range [][2]string{{"cleanup.policy", "compact"}, {"leader.replication.throttled.replicas", "1:1,0:1"}} {
			name, before := change[0], s.configs()[change[0]]
			s.must(s.alter(kmsg.ConfigResourceTypeTopic, s.topic, configChange{Name: name, Op: kmsg.IncrementalAlterConfigOpAppend, Value: &change[1]}))
			system.Await(s.t, "the change", func() bool { return s.configs()[name] != before })
			s.note(s.configs()[name])
		}
	}},
	{name: "an unknown config", run: func(s *side) {
		s.create(1)
		s.note(s.setConfig("unknown", "1"), s.deleteConfig("unknown"))
	}},
	{name: "invalid configs", run: func(s *side) {
		for _, config := range []string{"retention.ms=soon", "retention.ms=-2", "cleanup.policy=never", "min.cleanable.dirty.ratio=2",
			"compression.type=zip", "max.message.bytes=-1"} {
			s.note(config, s.createTopics(newTopic(s.topic, 1, config)))
		}
	}},
	{name: "an empty cleanup policy", run: func(s *side) {
		s.create(1, "cleanup.policy=", "retention.ms=60000")
		configs := s.configs()
		s.note(configs["cleanup.policy"] == "", configs["retention.ms"])
	}},
	{name: "a small message limit", run: func(s *side) {
		s.create(1, "max.message.bytes=1000")
		s.note(s.configs()["max.message.bytes"])
		for _, size := range []int{500, 2000} {
			s.note(s.produce(batchOf(strings.Repeat("v", size))))
		}
	}},
	{
		name: "AlterConfigs without the retention",
		run: func(s *side) {
			s.create(1, "retention.ms=-1")
			s.ask(&kmsg.AlterConfigsRequest{Resources: []kmsg.AlterConfigsRequestResource{{
				ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: s.topic,
				Configs: []kmsg.AlterConfigsRequestResourceConfig{{Name: "segment.ms", Value: new("60000")}}}}})
			system.Await(s.t, "the change", func() bool { return s.configs()["segment.ms"] == "60000" })
			s.note(s.configs()["retention.ms"])
		},
		row: "AlterConfigs that omits", kafka: thirtyDays, gateway: "-1",
	},
	{
		name: "changing a broker's config",
		run: func(s *side) {
			s.note(s.alter(kmsg.ConfigResourceTypeBroker, "", configChange{Name: "max.connections", Value: new("100000")}))
		},
		row: "changing the configs of a broker", kafka: "ok", gateway: "INVALID_REQUEST",
	},
}

type configChange = kmsg.IncrementalAlterConfigsRequestResourceConfig

func (s *side) alter(kind kmsg.ConfigResourceType, name string, change configChange) code {
	q := &kmsg.IncrementalAlterConfigsRequest{Version: 1,
		Resources: []kmsg.IncrementalAlterConfigsRequestResource{{ResourceType: kind, ResourceName: name, Configs: []configChange{change}}}}
	return code(s.ask(q).(*kmsg.IncrementalAlterConfigsResponse).Resources[0].ErrorCode)
}

func (s *side) setConfig(name, value string) code {
	return s.alter(kmsg.ConfigResourceTypeTopic, s.topic, configChange{Name: name, Value: &value})
}

func (s *side) deleteConfig(name string) code {
	return s.alter(kmsg.ConfigResourceTypeTopic, s.topic, configChange{Name: name, Op: kmsg.IncrementalAlterConfigOpDelete})
}

func (s *side) configs() map[string]string {
	q := &kmsg.DescribeConfigsRequest{Version: 4,
		Resources: []kmsg.DescribeConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: s.topic}}}
	topic := s.ask(q).(*kmsg.DescribeConfigsResponse).Resources[0]
	s.must(code(topic.ErrorCode))
	configs := map[string]string{}
	for _, config := range topic.Configs {
		if config.Value != nil {
			configs[config.Name] = *config.Value
		}
	}
	return configs
}

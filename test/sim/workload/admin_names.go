package workload

import (
	"context"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// managed has the requests for the topics or the queues of one name. They store the numbers of model.Name in settings,
// at values that have no effect.
type managed interface {
	create(ctx context.Context, p *Process, number int) (model.Sighting, error)
	alter(ctx context.Context, p *Process, number int) (model.Sighting, error)
	remove(ctx context.Context, p *Process) error
	describe(ctx context.Context, p *Process) (model.Sighting, error)
	listedID(ctx context.Context, p *Process) (uint64, error)
}

// numberBase is added to each number. It is above the defaults of the settings.
const numberBase = 20_000

func numbered(id protocol.SettingID, number int) protocol.Setting {
	return protocol.Setting{ID: id, Value: uint64(numberBase + number)}
}

func numberIn(settings []protocol.Setting, id protocol.SettingID) int {
	value, _ := protocol.TopicSettings(settings).Get(id)
	return max(0, int(value)-numberBase)
}

// managedTopic implements managed.
type managedTopic struct {
	name     string
	settings []protocol.Setting
}

const topicCreator, topicSetting = protocol.SettingMaxIDs, protocol.SettingMaxMessageBytes

func sightingOfTopic(info protocol.TopicInfo) model.Sighting {
	return model.Sighting{ID: info.ID, Creator: numberIn(info.Settings, topicCreator), Setting: numberIn(info.Settings, topicSetting)}
}

func (t managedTopic) definition(number int, settings []protocol.Setting) *settingrules.TopicDefinition {
	if number%4 != 0 { // only some requests also set a label, as those of the gateway do
		return nil
	}
	return &settingrules.TopicDefinition{Settings: settings, Set: settingrules.Labels{"owner": "admin"}}
}

func (t managedTopic) create(ctx context.Context, p *Process, number int) (_ model.Sighting, err error) {
	settings := append(slices.Clone(t.settings), numbered(topicCreator, number), numbered(topicSetting, number))
	var info protocol.TopicInfo
	if d := t.definition(number, settings); d != nil {
		err = p.Ask(ctx, protocol.OpTopicDefine, t.name, d, &info)
	} else {
		info, err = p.CreateTopic(ctx, t.name, settings, false)
	}
	return sightingOfTopic(info), err
}

func (t managedTopic) alter(ctx context.Context, p *Process, number int) (model.Sighting, error) {
	settings := []protocol.Setting{numbered(topicSetting, number)}
	if d := t.definition(number, settings); d != nil {
		return model.Sighting{}, p.Ask(ctx, protocol.OpTopicRedefine, t.name, d, nil)
	}
	info, err := p.AlterTopic(ctx, t.name, settings)
	return sightingOfTopic(info), err
}

func (t managedTopic) remove(ctx context.Context, p *Process) error {
	return p.DeleteTopic(ctx, t.name)
}

func (t managedTopic) describe(ctx context.Context, p *Process) (model.Sighting, error) {
	info, err := p.DescribeTopic(ctx, t.name)
	return sightingOfTopic(info), unless(err, protocol.UnknownTopic)
}

func (t managedTopic) listedID(ctx context.Context, p *Process) (uint64, error) {
	for topic, err := range p.Topics(ctx) {
		if err != nil || topic.Name == t.name {
			return topic.ID, err
		}
	}
	return 0, nil
}

// managedQueue implements managed.
type managedQueue struct{ name string }

const queueCreator, queueSetting = protocol.SettingConsumerInFlight, protocol.SettingMaxInFlight

func sightingOfQueue(info protocol.SubscriptionInfo) model.Sighting {
	settings := info.Spec.Settings
	return model.Sighting{ID: uint64(info.Generation), Creator: numberIn(settings, queueCreator), Setting: numberIn(settings, queueSetting)}
}

func (q managedQueue) create(ctx context.Context, p *Process, number int) (model.Sighting, error) {
	settings := []protocol.Setting{numbered(queueCreator, number), numbered(queueSetting, number)}
	info, err := p.CreateSubscription(ctx, adminTopic, protocol.SubscriptionSpec{Name: q.name, Settings: settings}, false)
	return sightingOfQueue(info), err
}

func (q managedQueue) alter(ctx context.Context, p *Process, number int) (model.Sighting, error) {
	settings := []protocol.Setting{numbered(queueSetting, number)}
	info, err := p.AlterSubscription(ctx, adminTopic, protocol.SubscriptionSpec{Name: q.name, Settings: settings})
	return sightingOfQueue(info), err
}

func (q managedQueue) remove(ctx context.Context, p *Process) error {
	return p.DeleteSubscription(ctx, adminTopic, q.name)
}

func (q managedQueue) describe(ctx context.Context, p *Process) (model.Sighting, error) {
	info, err := p.DescribeSubscription(ctx, adminTopic, q.name)
	return sightingOfQueue(info), unless(err, protocol.UnknownSubscription)
}

func (q managedQueue) listedID(ctx context.Context, p *Process) (uint64, error) {
	for info, err := range p.Subscriptions(ctx, adminTopic) {
		if err != nil || info.Spec.Name == q.name {
			return uint64(info.Generation), err
		}
	}
	return 0, nil
}

package kafka

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// groupConfigError replaces the errors for which errorCode would give the code of a topic.
func groupConfigError(err error) error {
	switch {
	case errors.Is(err, protocol.Denied):
		return refuse(kerr.GroupAuthorizationFailed, "%v", err)
	case errors.Is(err, protocol.TooLarge):
		return refuse(kerr.PolicyViolation, "%v", err)
	case errors.Is(err, kerr.InvalidGroupID):
		return refuse(kerr.InvalidRequest, "%v", err)
	}
	return err
}

// inspectConfigs is inspectShare with the configs that are in effect. A setting on which all queues of the group agree
// replaces the stored value, because native clients can change the queues.
func (c *conn) inspectConfigs(ctx context.Context, group string) (kafkawire.ShareReply, error) {
	g, err := c.callShare(ctx, kafkawire.ShareDescribe, group, kafkawire.ShareRequest{Settings: true})
	if err != nil || len(g.Topics) == 0 {
		return g, err
	}
	values := groupValues{}
	maps.Copy(values, g.Configs)
	for _, config := range groupConfigs {
		if config.setting == 0 {
			continue
		}
		value := g.Topics[0].Settings.Get(config.setting)
		differs := func(t kafkawire.ShareTopic) bool { return t.Settings.Get(config.setting) != value }
		if value != values.number(config.name) && !slices.ContainsFunc(g.Topics, differs) {
			values[config.name] = strconv.FormatUint(value, 10)
		}
	}
	g.Configs = values
	return g, nil
}

// describeGroupConfigs returns every config of a share group for DescribeConfigs, with the value that is in effect or
// else Kafka's default.
func (c *conn) describeGroupConfigs(ctx context.Context, group string) (configs []describedConfig, err error) {
	g, err := c.inspectConfigs(ctx, group)
	if err == nil {
		err = c.broker.mayDescribeConfigs(ctx, access.ResourceGroup, group)
	}
	if err != nil {
		return nil, groupConfigError(err)
	}
	for _, config := range groupConfigs {
		source := kmsg.ConfigSourceDefaultConfig
		_, set := g.Configs[config.name]
		if set {
			source = kmsg.ConfigSourceGroupConfig
		}
		configs = append(configs, describedConfig{Name: config.name, Value: new(cmp.Or(g.Configs[config.name], config.standard)),
			ConfigType: config.form.kind, IsDefault: !set, Source: source})
	}
	return configs, nil
}

// alterGroupConfigs changes the configs of a share group. It stores all changes or none, and then copies those that are
// queue settings to the group's existing queues. If that second step fails, repeating the request completes it. With
// replace, the configs that the request omits are reset.
func (c *conn) alterGroupConfigs(ctx context.Context, group string, changes []configChange, replace, validateOnly bool) error {
	g, err := c.inspectConfigs(ctx, group)
	if err != nil {
		return err
	}
	request, settings, err := reviseGroup(g.Configs, changes, replace)
	if err != nil {
		return err
	}
	if err := c.broker.mayConfigure(ctx, group, &g, len(settings) > 0); err != nil || validateOnly {
		return err
	}
	if _, err := c.callShare(ctx, kafkawire.ShareConfigure, group, request); err != nil || len(settings) == 0 {
		return err
	}
	g, err = c.inspectConfigs(ctx, group) // a member may have created a queue from the old configs meanwhile
	if err != nil {
		return err
	}
	var topics []string
	for _, t := range g.Topics {
		topics = append(topics, t.Name)
	}
	return c.broker.alterShareQueues(ctx, group, topics, settings)
}

// mayConfigure checks, before anything is stored, that the user may change a share group's configs. withQueues says
// that the change also alters the group's queues. The user must then be able to see all of the group's topics and alter
// the queue of each, so that a denial does not leave the change half applied.
func (b *broker) mayConfigure(ctx context.Context, group string, g *kafkawire.ShareReply, withQueues bool) error {
	switch rights, err := b.rights(ctx, access.ResourceGroup, group); {
	case err != nil:
		return err
	case !rights.Has(protocol.RightCreate), rights&(access.ACLRead|access.KafkaAlterConfigs) == 0:
		return refuse(kerr.GroupAuthorizationFailed, "changing the configs of group %s needs the rights read and create on it", group)
	case !withQueues:
		return nil
	case g.Hidden:
		return errHiddenTopics
	}
	alter := rpc.PreflightOf(protocol.OpSubscriptionCreate, protocol.SubscriptionAlter, &protocol.SubscriptionSpec{Name: group})
	for _, t := range g.Topics {
		if err := b.ask(ctx, protocol.OpPreflight, 0, t.Name, alter, nil); err != nil {
			return b.blameTopic(ctx, err, protocol.OpGroupHeartbeat, group)
		}
	}
	return nil
}

// reviseGroup validates changes to a share group whose current configs are now. It returns the request that stores
// them, and the queue settings that must change with them. With replace, the configs that the changes omit are removed.
// The heartbeat interval must stay below the session timeout, or members would expire between heartbeats.
func reviseGroup(now groupValues, changes []configChange, replace bool) (q kafkawire.ShareRequest, settings protocol.SubscriptionSettings, err error) {
	q.Set = map[string]string{}
	if replace {
		q.Remove = slices.Sorted(maps.Keys(now))
	}
	for change, twice := range distinct(changes, func(c configChange) string { return c.name }) {
		if twice != nil {
			return q, nil, refuse(kerr.InvalidRequest, "the request names %.100s twice", change.name)
		}
		if err := addGroupChange(&q, change); err != nil {
			return q, nil, refuse(kerr.InvalidConfig, "%.100s: %v", change.name, err)
		}
	}
	// next becomes the configs after the change. A removed config is absent from it, and so has its default.
	next := groupValues(maps.Clone(q.Set))
	for _, config := range groupConfigs {
		_, set := q.Set[config.name]
		switch {
		case !set && !slices.Contains(q.Remove, config.name):
			next[config.name] = now[config.name]
		case config.setting != 0:
			settings = append(settings, protocol.Setting{ID: config.setting, Value: next.number(config.name)})
		}
	}
	if next.number(shareHeartbeatConfig) >= next.number(kafkawire.ShareSessionConfig) {
		return q, nil, refuse(kerr.InvalidConfig, "%s must be less than %s", shareHeartbeatConfig, kafkawire.ShareSessionConfig)
	}
	return q, settings, nil
}

// addGroupChange validates one change of a share group's config and adds it to the request q. Deleting an unknown
// config is accepted, since that config is not set anyway.
func addGroupChange(q *kafkawire.ShareRequest, change configChange) error {
	config := findGroupConfig(change.name)
	switch {
	case change.op == kmsg.IncrementalAlterConfigOpDelete:
		if config != nil {
			q.Remove = append(q.Remove, change.name)
		}
		return nil
	case strings.HasPrefix(change.name, "errors.deadletterqueue."):
		return errors.New("dead letters go to TOPIC.dlq; to change that, use millrace queues set TOPIC GROUP --dead-letters NAME")
	case config == nil:
		return errors.New("millrace does not support this group config")
	case change.op != kmsg.IncrementalAlterConfigOpSet:
		return errors.New("it can only be set or deleted")
	case change.value == nil:
		return errors.New("the value is null")
	}
	q.Set[change.name] = strings.TrimSpace(*change.value)
	_, err := config.form.parse(q.Set[change.name])
	return err
}

// listConfigResources serves ListConfigResources, which names the topics, brokers and groups that can have configs.
// kafka-configs needs it to find groups that have configs but no members or offsets. A kind of resource that the user
// may not list is left out without an error.
func (c *conn) listConfigResources(ctx context.Context, q *kmsg.ListConfigResourcesRequest, r *kmsg.ListConfigResourcesResponse) error {
	kinds := slices.Compact(slices.Sorted(slices.Values(q.ResourceTypes)))
	if len(kinds) == 0 {
		kinds = []int8{int8(kmsg.ConfigResourceTypeTopic), int8(kmsg.ConfigResourceTypeBroker), int8(kmsg.ConfigResourceTypeGroupConfig)}
	}
	for _, kind := range kinds {
		names, err := c.configResources(ctx, kmsg.ConfigResourceType(kind))
		if err != nil && !errors.Is(err, protocol.Denied) {
			r.ConfigResources, r.ErrorCode = nil, errorCode(err)
			return nil
		}
		for _, name := range names {
			r.ConfigResources = append(r.ConfigResources, kmsg.ListConfigResourcesResponseConfigResource{Name: name, Type: kind})
		}
	}
	return nil
}

func (c *conn) configResources(ctx context.Context, kind kmsg.ConfigResourceType) (names []string, err error) {
	switch kind {
	case kmsg.ConfigResourceTypeTopic:
		err = c.broker.eachTopic(ctx, func(t protocol.TopicSummary) error {
			names = append(names, t.Name)
			return c.request.reserveItems(ctx, 1, len(t.Name))
		})
	case kmsg.ConfigResourceTypeBroker:
		up, _ := c.nodes()
		for _, n := range up {
			names = append(names, strconv.Itoa(int(n.id)))
		}
	case kmsg.ConfigResourceTypeGroupConfig:
		var groups []kafkawire.ShareSummary
		groups, err = c.listShares(ctx, kafkawire.ShareRequest{Stored: true})
		for _, g := range groups {
			names = append(names, g.Name)
		}
	case kmsg.ConfigResourceTypeBrokerLogger, kmsg.ConfigResourceTypeClientMetrics: // millrace has none
	default:
		err = kerr.UnsupportedVersion
	}
	return names, err
}

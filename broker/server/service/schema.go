package service

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

var _ = serve(protocol.OpSchemaPut, func(c *call, m *schemawire.Put) (Reply, error) {
	reply, err := c.Broker.PutSchema(c.ctx, c.key, m)
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	return &reply, nil
})

var _ = serveKey(protocol.OpSchemaDelete, func(c *call) (Reply, error) {
	return nil, Interrupted(c.ctx, c.Broker.DeleteSchema(c.ctx, c.key))
})

var _ = serve(protocol.OpSchemaGet, func(c *call, m *schemawire.Get) (Reply, error) {
	if _, err := c.topic(); err != nil {
		return nil, err
	}
	h, violations := c.Broker.Schema(c.key)
	info, err := h.Info(c.key, m.Version)
	if err != nil {
		return nil, err
	}
	if info.Version == info.Latest {
		info.Violations = violations
	}
	return &info, nil
})

// SCHEMA_LIST returns one page, which fits a control frame.
var _ = serve(protocol.OpSchemaList, func(c *call, m *protocol.TopicList) (Reply, error) {
	limit := int(min(m.Limit, protocol.MaxListItems))
	if limit == 0 {
		limit = protocol.MaxListItems
	}
	page, size := &schemawire.ListReply{}, 0
	for t := range c.Broker.TopicsAfter(m.After) {
		h, _ := c.Broker.Schema(t.Name())
		if len(h) == 0 || !c.may(protocol.RightDescribe, access.ResourceTopic, t.Name()) {
			continue
		}
		info, err := h.Info(t.Name(), 0)
		if err != nil {
			return nil, err
		}
		info.Document = ""
		if size += info.Size(); len(page.Items) == limit || size > listBytes {
			page.More = true
			break
		}
		page.Items = append(page.Items, info)
	}
	return Counted{page, len(page.Items)}, nil
})

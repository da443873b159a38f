package meta

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

// setSchema applies a change of a topic's schema to its history of versions, within the cluster's limit on the size of
// all schemas.
func (s *State) setSchema(t *Topic, v *schemawire.Version) (err error) {
	before := schemawire.History(t.Schemas).Size()
	if t.Schemas, err = schemawire.History(t.Schemas).Changed(t.Name, v, t.minDurability()); err != nil {
		return err
	}
	return s.checkSchemaGrowth(schemawire.History(t.Schemas).Size() - before)
}

// checkSchemaGrowth refuses to add that many bytes of schemas if all schemas of the cluster would then exceed their
// limit.
func (s *State) checkSchemaGrowth(bytes int) error {
	if bytes <= 0 {
		return nil
	}
	total := bytes
	for _, each := range s.byID {
		total += schemawire.History(each.Schemas).Size()
	}
	return schemawire.CheckClusterBytes(total)
}

// minDurability is the topic's setting durability.
func (t *Topic) minDurability() protocol.Level {
	level, ok := t.Settings.Get(protocol.SettingDurability)
	if !ok {
		return protocol.LevelDurable
	}
	return protocol.Level(level)
}

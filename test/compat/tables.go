package compat

import (
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
)

// Tables lists the configuration keys, metrics and wire protocol of the tree that it is compiled in. Reserved numbers
// are listed by name only, because serving one is an addition.
func Tables() Listing {
	l := Listing{}
	for _, k := range config.Keys() {
		l.add("config %s %s default %q from %s", k.Name, k.Kind, k.Default, k.Env())
		if k.Flag != "" {
			l.add("config %s flag --%s", k.Name, k.Flag)
		}
		if k.Reloadable {
			l.add("config %s reloadable", k.Name)
		}
		for _, choice := range k.Choices {
			l.add("config %s accepts %s", k.Name, choice)
		}
	}
	for _, f := range metrics.Families() {
		l.add("metric %s %s labels %v", f.Name, f.Kind, f.Labels)
		if f.Kind == metrics.KindHistogram {
			for i := range f.Scale.Count {
				l.add("metric %s bucket %g", f.Name, float64(f.Scale.Bound(i))/f.Scale.Per)
			}
		}
	}
	for _, o := range protocol.Opcodes {
		l.add("opcode %s 0x%02x", o.Name, uint16(o.Opcode))
		if o.Since > 0 {
			l.add("opcode %s needs %s, takes %s, returns %s", o.Name, o.Right, messageName(annotate.ArgsOf(o.Opcode)), messageName(annotate.ResultOf(o.Opcode)))
		}
	}
	for _, e := range protocol.Errors {
		l.add("error %s %d retriable %t", e.Name, e.Code, e.Retriable)
	}
	for _, c := range protocol.Classes {
		l.add("class %s 0x%02x", c.Name, uint8(c.Magic))
		for _, f := range c.Fields {
			if c.Since > 0 {
				l.add("class %s field %s at %d size %d", c.Name, f.Name, f.Pos, f.Size)
			}
		}
	}
	for _, c := range protocol.Controls {
		l.add("control %s %d", c.Name, c.Opcode)
	}
	for _, table := range [][]protocol.SettingSpec{protocol.Settings, protocol.QueueSettings} {
		for _, s := range table {
			l.add("setting %s %d %s default %d", s.Name, s.ID, s.Unit, s.Default)
		}
	}
	for _, m := range annotate.Messages {
		l.add("message %s: %s", m.Name, m.Layout()) // whole: released peers refuse trailing bytes
	}
	for _, v := range annotate.Values {
		l.add("value %s: %s %d", v.Set, v.Name, v.Value)
	}
	return l
}

func messageName(m *annotate.MessageSpec) string {
	if m == nil {
		return "nothing"
	}
	return m.Name
}

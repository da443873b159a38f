// Package schemawire has the requests and replies of topics' schemas, and the versions that a topic keeps.
package schemawire

// Put gives the topic in the key a JSON Schema; a new version is added unless the latest has this document and mode.
//
// The document must have passed Compile before it is encoded.
//
//wire:message name=SchemaPut,label=SCHEMA_PUT
type Put struct {
	Warn     bool   // violations are counted and not refused
	Document string // JSON; stored without white space
}

// Get asks for a version of the schema of the topic in the key.
//
//wire:message name=SchemaGet,label=SCHEMA_GET
type Get struct {
	Version uint32 // 0 = the latest
}

// Info is one version of a topic's schema.
//
//wire:message name=SchemaInfo,label=description of a schema
type Info struct {
	Topic      string
	Version    uint32 // from 1
	Oldest     uint32 // the first version that is kept
	Latest     uint32 // the version in force
	Warn       bool   // violations are counted and not refused
	Created    uint64 `wire:"means=time"` // ns since 1970
	Violations uint64 // SCHEMA_GET of the latest version: records that violated it on the topic's leaders, since they started
	Document   string // empty in a list
}

// Size is the length of the encoded message.
func (m *Info) Size() int { return minSizeInfo + len(m.Topic) + len(m.Document) }

// PutReply is what SCHEMA_PUT did.
//
//wire:message name=SchemaPutReply,label=SCHEMA_PUT reply
type PutReply struct {
	Changed bool // a version was added
	Info    Info
}

// ListReply is one page of latest versions, in the order of their topics.
//
//wire:message name=SchemaListReply,label=SCHEMA_LIST reply
type ListReply struct {
	More  bool   // another page follows
	Items []Info `wire:"max=protocol.MaxListItems,item=info"`
}

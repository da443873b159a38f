package behavior

// Line is the JSON form of a message, which the command line and the HTTP API share.
type Line struct {
	Partition   uint32 `json:"partition"`
	Offset      uint64 `json:"offset"`
	Key         string `json:"key"`
	Value       string `json:"value"`
	ValueBase64 []byte `json:"value_base64"`
}

// Record returns the message.
func (l Line) Record() Record {
	return Record{l.Partition, l.Offset, l.Key, l.Value + string(l.ValueBase64)}
}

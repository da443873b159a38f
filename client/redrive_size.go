package client

import (
	"bytes"
	"compress/flate"

	"github.com/millrace-mq/millrace/protocol"
)

// sizeFit is the form in which a topic accepts a message. A Kafka producer can store a message that is within
// max_message_bytes only when it is compressed, and a redrive must be able to return it.
type sizeFit uint8

const (
	fitsPlain     sizeFit = iota
	fitsAsLZ4             // the broker accepts it in an LZ4 frame of its own
	fitsConverted         // the broker accepts it with rpc.RunConverted
	doesNotFit
)

// fit returns the first form in which the topic accepts m. It tries no compression, then LZ4, then DEFLATE. A topic
// takes back what it has stored in any case, because nobody knows how well its producer had compressed that.
func (t redriveTarget) fit(m *Message, isOrigin bool) sizeFit {
	if uint64(m.size()) <= t.maxMessage {
		return fitsPlain
	}
	if !t.keepsLZ4 || m.size() > protocol.MaxDecompressed {
		return doesNotFit
	}
	var alone protocol.Batch
	headers, err := appendHeaders(nil, m.Headers)
	if err != nil || alone.Add(m.Key, m.Value, headers) != nil {
		return doesNotFit
	}
	plain := alone.Seal()
	frame, shrunk := protocol.AppendLZ4(nil, plain, nil)
	switch {
	case shrunk && uint64(len(protocol.Frame(frame).Body())) <= t.maxMessage:
		return fitsAsLZ4
	case isOrigin || deflatesTo(protocol.Frame(plain).Body(), t.maxMessage):
		return fitsConverted
	}
	return doesNotFit
}

// deflatesTo reports whether DEFLATE shrinks data to at most limit bytes. It tries the best level of gzip, and also
// Huffman coding alone, which does better on random digits, as zstd does.
func deflatesTo(data []byte, limit uint64) bool {
	for _, level := range []int{flate.HuffmanOnly, flate.BestCompression} {
		var out bytes.Buffer
		w, _ := flate.NewWriter(&out, level) // fails only for an unknown level
		_, err := w.Write(data)
		if err == nil && w.Close() == nil && uint64(out.Len()) <= limit {
			return true
		}
	}
	return false
}

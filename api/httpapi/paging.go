package httpapi

import (
	"encoding/base64"
	"errors"
	"sort"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/protocol"
)

// maxExamined bounds the topics or groups that one page asks about.
const maxExamined = 1000

// encodedMark begins a cursor in base64. It is a control character, which no name has.
const encodedMark = "\x7f"

// nameCursor returns the value of next for a name. The names of queues and groups need not be UTF-8, which JSON is.
func nameCursor(name string) string {
	if utf8.ValidString(name) {
		return name
	}
	return encodedMark + base64.RawURLEncoding.EncodeToString([]byte(name))
}

// afterName reverses nameCursor.
func (p *page) afterName() (string, error) {
	text, marked := strings.CutPrefix(p.After, encodedMark)
	if !marked {
		return text, nil
	}
	name, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil {
		return "", badRequest(`"after": %.100q is not the value of next in a page`, p.After)
	}
	return string(name), nil
}

// binaryName is part of an item whose name may be any bytes.
type binaryName struct {
	NameBase64 []byte `json:"name_base64,omitzero" doc:"The exact name, if it is not UTF-8."`
}

// binaryNameOf returns the field name_base64 for a name that is not UTF-8, which JSON cannot show exactly. For any
// other name the field is empty.
func binaryNameOf(name string) binaryName {
	if utf8.ValidString(name) {
		return binaryName{}
	}
	return binaryName{[]byte(name)}
}

// pageOfTopics fills a page with the items of the wanted topics, and returns its cursor: "topic/item", or "topic" after
// the last item of a topic. add appends the items that follow a name; if the page fills up first, it returns the page's
// last item as "topic/item".
func (a admin) pageOfTopics(in *page, wanted func(inproc.Host, string) bool, add func(topic, after string) (last string, err error)) (next string, _ error) {
	cursor, err := in.afterName()
	if err != nil {
		return "", err
	}
	host, err := a.currentHost()
	if err != nil {
		return "", err
	}
	view, err := a.view()
	if err != nil {
		return "", err
	}
	topics := host.TopicNames()
	// Continue after the cursor. If it names an item, the rest of its topic comes first.
	first, after, within := strings.Cut(cursor, "/")
	if within {
		topics = topics[sort.SearchStrings(topics, first):]
	} else {
		topics = following(topics, first)
	}
	asked, began, done := 0, time.Now(), ""
	for _, topic := range topics {
		// A topic that the user may not describe is skipped, and not even the cursor may name it.
		if !mayDescribe(view, topic) {
			continue
		}
		if !wanted(host, topic) {
			done = topic
			continue
		}
		// Each topic costs a request, so a page ends after a bounded number or time even if it is not full. done is the
		// last topic that it covers.
		if asked == a.maxNames || asked > 0 && time.Since(began) > scanTime {
			return done, nil
		}
		asked, done = asked+1, topic
		// The cursor's item applies only within the cursor's topic.
		if topic != first {
			after = ""
		}
		last, err := add(topic, after)
		if errors.Is(err, protocol.UnknownTopic) { // deleted meanwhile
			continue
		}
		if last != "" || err != nil {
			return nameCursor(last), err
		}
	}
	return "", nil
}

func everyTopic(inproc.Host, string) bool { return true }

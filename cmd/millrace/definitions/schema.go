package definitions

import (
	"context"
	"encoding/json"
	"errors"
	"path/filepath"
	"reflect"
	"strings"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/internal/jsonschema"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

// The keys of a schema.
const (
	keyDocument = "document"
	keyFile     = "file"
	keyMode     = "mode"
)

// recentMessages is about how many messages a plan validates against a changed schema.
const recentMessages = 1000

// schema is a section [schema TOPIC].
type schema struct {
	*section
	topic    string
	mode     client.SchemaMode // empty if the section names none
	document string            // without white space
	compiled *jsonschema.Schema
}

func (s *Set) readSchema(sec *section, found *problems) {
	d := &schema{section: sec, topic: sec.names[0]}
	found.add(sec.at, plain(checkTopicName(d.topic)))
	if sec.has(keyDocument) == sec.has(keyFile) {
		found.add(sec.at, errors.New("a schema needs either document or file"))
	}
	sec.readEntries([]string{keyDocument, keyFile, keyMode}, found, func(e entry) (err error) {
		text := []byte(e.value)
		switch e.key {
		case keyMode:
			return d.readMode(parse.Word(e.value))
		case keyFile:
			if text, err = readFile(beside(e.at.file, e.value)); err != nil {
				return err
			}
		}
		if d.document, d.compiled, err = schemawire.Compile(text); err != nil {
			return plain(err)
		}
		for _, warning := range d.compiled.Warnings(parse.Suggestion) {
			s.warn(e.at, warning)
		}
		return nil
	})
	s.schemas = append(s.schemas, d)
}

func (d *schema) readMode(word string) error {
	d.mode = client.SchemaMode(word)
	if d.mode != client.SchemaEnforce && d.mode != client.SchemaWarn {
		return unknown(keyMode, word, []string{string(client.SchemaEnforce), string(client.SchemaWarn)})
	}
	return nil
}

// beside resolves a path that is written in a file.
func beside(file, path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(filepath.Dir(file), path)
}

func (p *plan) planSchema(ctx context.Context, d *schema) error {
	state, err := p.topicOf(ctx, d.section)
	if err != nil {
		return err
	}
	have := state.schema
	mode := d.mode
	switch {
	case mode == "" && have.Mode == client.SchemaWarn:
		mode = have.Mode
		p.noteKept(d.section, keyMode, string(mode))
	case mode == "":
		mode = client.SchemaEnforce
	}
	state.enforced = nil
	if mode == client.SchemaEnforce {
		state.enforced = d.compiled
	}
	p.conflict(d.section, keyMode, state.checkSchemaMode(mode))

	// A topic that this plan creates has no producers that a schema could surprise.
	needsYes := mode == client.SchemaEnforce && state.info != nil
	var changes []change
	if !sameJSON(string(have.Document), d.document) {
		changes = append(changes, change{setting: keyDocument, needsYes: needsYes,
			before: string(have.Document), after: d.document})
	}
	if mode != have.Mode {
		changes = append(changes, change{setting: keyMode, needsYes: needsYes,
			before: string(have.Mode), after: string(mode)})
	}
	if len(changes) == 0 {
		return nil
	}
	if needsYes {
		p.noteViolations(ctx, d)
	}
	a := update
	if have.Version == 0 {
		a = create
	}
	put := requestOf(protocol.OpSchemaPut, 0, d.topic, nil)
	if put.adds.SchemaBytes, err = p.schemaGrowth(ctx, d, have.Version); err != nil {
		return err
	}
	p.addStep(step{section: d.section, action: a, changes: changes, needs: []request{put},
		run: p.inSameTopic(state, func(ctx context.Context) error {
			_, _, err := p.client.SetSchema(ctx, d.topic, []byte(d.document), mode)
			return err
		})})
	return nil
}

// checkSchemaMode returns the broker's refusal of a mode with the durability that the topic gets. The mode is empty for
// a topic without a schema.
func (t *topicState) checkSchemaMode(mode client.SchemaMode) error {
	history := schemawire.History{{Warn: mode != client.SchemaEnforce}}
	return history.CheckFloor(protocol.Level(t.setting(protocol.SettingDurability)))
}

// schemaGrowth returns how many bytes the version after latest adds. It may displace the oldest one.
func (p *plan) schemaGrowth(ctx context.Context, d *schema, latest uint32) (uint32, error) {
	if latest < schemawire.MaxVersions {
		return uint32(len(d.document)), nil
	}
	oldest, err := p.client.DescribeSchema(ctx, d.topic, latest-schemawire.MaxVersions+1)
	return uint32(max(0, len(d.document)-len(oldest.Document))), err
}

// noteViolations notes whether the topic's recent messages would fail a schema.
func (p *plan) noteViolations(ctx context.Context, d *schema) {
	check, err := raw.Of(p.client).CheckSchema(ctx, d.topic, []byte(d.document), recentMessages)
	switch {
	case err != nil:
		p.note(d.section, "recent messages were not checked: %v", err)
	case check.Failed > 0:
		p.note(d.section, "it would refuse %d of %d recent messages, such as for %s: %s", check.Failed, check.Checked,
			check.Failures[0].Path, check.Failures[0].Detail)
	}
}

// sameJSON reports whether two documents differ at most in white space, escapes and the order of fields.
func sameJSON(a, b string) bool {
	var values [2]any
	for i, text := range []string{a, b} {
		decoder := json.NewDecoder(strings.NewReader(text))
		decoder.UseNumber()
		if decoder.Decode(&values[i]) != nil {
			return false
		}
	}
	return reflect.DeepEqual(values[0], values[1])
}

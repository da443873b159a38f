package main

import (
	"cmp"
	"flag"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/protocol"
)

// foreignNames look like methods of a client, but belong to Node.js, Python or PostgreSQL.
var foreignNames = strings.Fields(`exit getTime now astimezone
	clock_timestamp current_database getdatabaseencoding pg_postmaster_start_time`)

// nameChecker finds the names in a text that do not exist.
type nameChecker struct {
	declared map[string]bool
	anyFlag  map[string]bool // of any command
}

func newNameChecker(t *testing.T) nameChecker {
	c := nameChecker{declared: sourceOfProduct(t).declared, anyFlag: map[string]bool{}}
	for _, cmd := range commands {
		fs := flag.NewFlagSet(cmd.Name, flag.ContinueOnError)
		cmd.Setup(fs)
		fs.VisitAll(func(f *flag.Flag) { c.anyFlag[f.Name] = true })
	}
	return c
}

func (c nameChecker) missing(s sourceText) (names []string) {
	for _, words := range s.commands() {
		names = append(names, missingInCommand(words)...)
	}
	if !s.isAdvice() {
		return names
	}
	for _, found := range shortCommand.FindAllStringSubmatch(s.text, -1) {
		names = append(names, missingInCommand(strings.Fields(found[1]))...)
	}
	for _, found := range namedFlag.FindAllStringSubmatch(s.text, -1) {
		// The gateway has flags of its own, and health takes those of all commands that connect.
		if name := found[1]; !c.anyFlag[name] && !strings.HasPrefix(s.file, "gateway/") && !takesFlag([]string{"health"}, name) {
			names = append(names, name)
		}
	}
	for _, found := range namedSetting.FindAllStringSubmatch(s.text, -1) {
		name := cmp.Or(found[1:]...)
		if _, isKey := config.Lookup(name); !isKey && !isTopicSetting(name) && !isQueueSetting(name) {
			names = append(names, name)
		}
	}
	for _, found := range namedMethod.FindAllStringSubmatch(s.text, -1) {
		for _, name := range found[1:] {
			if name != "" && !c.declared[name] {
				names = append(names, name)
			}
		}
	}
	return slices.DeleteFunc(names, func(name string) bool { return slices.Contains(foreignNames, name) })
}

// missingInCommand checks the name, flags and settings of a command line, which prose may follow.
func missingInCommand(words []string) (names []string) {
	name := words[:1]
	if len(words) > 1 && !strings.ContainsAny(words[1][:1], "-%") {
		name = words[:2]
	}
	refusal := parseError(name)
	isOnlyGroup := strings.Contains(refusal, "needs one of") // as in "see millrace groups"
	switch {
	case isOnlyGroup:
		return nil
	case strings.Contains(refusal, "unknown command"):
		return []string{strings.Join(name, " ")}
	}
	changes := len(name) == 2 && (name[1] == "set" || name[1] == "create")
	for i := len(name); i < len(words); i++ {
		key, _, hasValue := strings.Cut(words[i], "=")
		isSetting := changes && hasValue && key == strings.ToLower(key) && words[i-1] != "--match"
		switch {
		case strings.Contains(key, "%"):
		case strings.HasPrefix(key, "--") && key != "--":
			if !takesFlag(name, key[2:]) {
				names = append(names, key)
			}
		case isSetting && name[0] == "queues" && !isQueueSetting(key), isSetting && name[0] == "topics" && !isTopicSetting(key):
			names = append(names, key)
		}
	}
	return names
}

// parseError returns the first objection to a command line. The command never runs, because its last flag is wrong.
// Flags in words must have the form --name=value, or they would take that one as their value.
func parseError(words []string) string {
	return runLine(commands, nil, slices.Concat(words, []string{"--no-such-flag=1"})...).stderr
}

func takesFlag(command []string, name string) bool {
	refusal := parseError(slices.Concat(command, []string{"--" + name + "=1"}))
	return !strings.Contains(refusal, "unknown flag --"+name)
}

func isTopicSetting(name string) bool { return protocol.SettingByName(name) != nil }

func isQueueSetting(name string) bool {
	return protocol.QueueSettingByName(name) != nil || name == "match" || name == "dead_letters"
}

// With -v, this test lists all advice.
func TestAdviceNamesOnlyWhatExists(t *testing.T) {
	checker := newNameChecker(t)
	for _, s := range sourceOfProduct(t).texts {
		if s.isAdvice() {
			t.Logf("%s: %q", s.file, s.text)
		}
		assert.Empty(t, checker.missing(s), "%s: %.300q", s.file, s.text)
	}
}

func TestAdviceWithAWrongNameIsFound(t *testing.T) {
	checker := newNameChecker(t)
	for text, wrong := range map[string]string{
		"see millrace queue show":                      "queue show",
		"run: millrace queues replay %s %s":            "queues replay",
		"run: millrace queues rm %s %s --only-failed":  "--only-failed",
		"run: millrace topics set %s max_attempts=1":   "max_attempts",
		"jobs ls lists them":                           "jobs ls",
		"redrive it to that queue (--only-the-failed)": "only-the-failed",
		"raise max_backlogs":                           "max_backlogs",
		"lower limits.connection":                      "limits.connection",
		"use client.NoFilters for none":                "NoFilters",
		"pass it to labor()":                           "labor",
	} {
		require.Equal(t, []string{wrong}, checker.missing(sourceText{text: text, isHint: true}))
	}
}

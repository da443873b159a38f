package prepare

import (
	"errors"
	"io/fs"
	"regexp"
	"strings"

	"github.com/millrace-mq/millrace/internal/textfile"
)

// This file updates the existing files when a cluster grows. Operators edit them, so only one list changes in each.

// updateExisting adds the nodes, gateways and names that the earlier plan before lacks to the files of its hosts and
// clients, and says how to put them into effect.
func (w *writer) updateExisting(before cluster) error {
	return errors.Join(w.addNewNodes(before), w.addNewGateways(before), w.addNewNames(before))
}

func (w *writer) addNewNodes(before cluster) error {
	added := w.plan.Nodes[len(before.Nodes):]
	if len(added) == 0 || len(before.Nodes) == 0 {
		return nil
	}
	last := before.Nodes[len(before.Nodes)-1]
	withAddresses := appendAfter(last.addr(clientPort), addressList(added, clientPort))
	withURLs := appendAfter(urlList([]host{last}), urlList(added))
	var errs []error
	for _, name := range []string{clientEnvFile, backupEnvFile} {
		errs = append(errs, w.edit(name, "the new nodes", func(text string) string { return withURLs(withAddresses(text)) }))
	}
	for _, h := range before.Gateways {
		errs = append(errs, w.edit(h.Dir+gatewayEnvFile, "the new nodes", withAddresses))
	}
	return errors.Join(errs...)
}

func (w *writer) addNewGateways(before cluster) error {
	added := w.plan.Gateways[len(before.Gateways):]
	if len(added) == 0 || len(before.Gateways) == 0 {
		return nil
	}
	w.warnings = append(w.warnings, "to add the new gateways to --kafka-gateways on the existing ones, install their gateway.env again and restart them")
	var errs []error
	for _, h := range before.Gateways {
		errs = append(errs, w.edit(h.Dir+gatewayEnvFile, "the new gateways", func(text string) string {
			return gatewayList.ReplaceAllString(text, "${0},"+addressList(added, clientPort))
		}))
	}
	return errors.Join(errs...)
}

var (
	gatewayList = regexp.MustCompile(`--kafka-gateways[ =][^\s'"]+`)
	apiHostLine = regexp.MustCompile(`(?m)^[ \t]*listen\.api_hosts[ \t]*=[ \t]*([^\r\n]*)`)
)

func (w *writer) addNewNames(before cluster) error {
	added := strings.Join(withoutIPAddresses(w.plan.Names[len(before.Names):]), ",")
	if added == "" {
		return nil
	}
	if w.plan.Release != nil {
		w.warnings = append(w.warnings, "for the HTTP API, also add the new names to the chart's api.hosts, and upgrade the release")
		return nil
	}
	w.warnings = append(w.warnings, "to add the new names to listen.api_hosts, install each node's millrace.conf again, and restart one node at a time")
	var errs []error
	for _, h := range before.Nodes {
		errs = append(errs, w.edit(h.Dir+nodeConfigFile, "the new names", func(text string) string { return withAPIHosts(text, added) }))
	}
	return errors.Join(errs...)
}

// withAPIHosts adds names to listen.api_hosts in a node's configuration, and keeps the line's quotes and comment. It
// changes nothing if it cannot find the end of the value.
func withAPIHosts(text, names string) string {
	found := apiHostLine.FindStringSubmatchIndex(text)
	if found == nil { // a node that has only an IP address
		return text + "\nlisten.api_hosts = " + names + "\n"
	}
	start, end := found[2], found[3]
	written := strings.TrimSpace(text[start:end])
	value, problem := textfile.ParseValue(written)
	switch {
	case problem != "":
		return text
	case value == "":
		written = strings.TrimSpace(names + " " + strings.TrimLeft(written, textfile.Quotes))
	case value == "off":
		written = strings.Replace(written, value, names, 1)
	default:
		written = strings.Replace(written, value, value+","+names, 1)
	}
	return text[:start] + written + text[end:]
}

// appendAfter returns a function that inserts items after the item last, in each comma-separated list of a text.
func appendAfter(last, items string) func(text string) string {
	wholeItem := regexp.MustCompile(`(?m)([=,'" ]` + regexp.QuoteMeta(last) + `)([,'"\s]|$)`)
	return func(text string) string { return wholeItem.ReplaceAllString(text, "${1},"+items+"${2}") }
}

// edit changes a file, or warns that the operator must add what it lacks. A missing file was moved to its host.
func (w *writer) edit(name, what string, change func(text string) string) error {
	text, err := w.files.readText(name)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	changed := change(string(text))
	if err != nil || changed == string(text) {
		w.warnings = append(w.warnings, "could not add "+what+" to "+name+"; add them where that file is installed")
		return nil
	}
	w.files.replace(name, changed)
	return nil
}

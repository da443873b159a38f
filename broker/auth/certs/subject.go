package certs

import (
	"encoding/asn1"
	"encoding/hex"
	"slices"
	"strings"
)

// keywords are the attribute types that RFC 2253 names. Any other is written as an OID with its value in hex.
var keywords = map[string]string{
	"2.5.4.3": "CN", "2.5.4.6": "C", "2.5.4.7": "L", "2.5.4.8": "ST", "2.5.4.9": "STREET", "2.5.4.10": "O", "2.5.4.11": "OU",
	"0.9.2342.19200300.100.1.1": "UID", "0.9.2342.19200300.100.1.25": "DC",
}

type attribute struct {
	Type  asn1.ObjectIdentifier
	Value asn1.RawValue
}

// attributeSET is a relative distinguished name. Its suffix tells package asn1 that it is a SET.
type attributeSET []attribute

// subjectNames returns a subject as Java's X500Principal.getName writes it, and its last common name. Both are empty if
// it cannot be parsed. pkix.Name.String differs: it sorts the attributes, and has other keywords and escapes.
func subjectNames(der []byte) (distinguished, common string) {
	var sets []attributeSET
	if _, err := asn1.Unmarshal(der, &sets); err != nil {
		return "", ""
	}
	var relativeNames []string
	for _, set := range sets {
		var parts []string
		for _, a := range set {
			parts = append(parts, a.String())
			if text, ok := a.text(); ok && keywords[a.Type.String()] == "CN" {
				common = text
			}
		}
		relativeNames = append(relativeNames, strings.Join(parts, "+"))
	}
	slices.Reverse(relativeNames)
	return strings.Join(relativeNames, ","), common
}

// text returns the value if it is a string.
func (a attribute) text() (text string, ok bool) {
	_, err := asn1.Unmarshal(a.Value.FullBytes, &text)
	return text, err == nil
}

// String returns TYPE=VALUE as Java writes it, so that names match Kafka's. An unknown type is written as its OID. Its
// value, and any value that is not ordinary text, is written as # and its encoding in hex.
func (a attribute) String() string {
	name, known := keywords[a.Type.String()]
	if !known {
		name = a.Type.String()
	}
	if text, ok := a.text(); ok && known && a.Value.Tag != asn1.TagNumericString {
		return name + "=" + escape(text)
	}
	return name + "=#" + hex.EncodeToString(a.Value.FullBytes)
}

// escape quotes an attribute value for a distinguished name: special characters and blanks at either end get a
// backslash.
func escape(value string) string {
	const blanks = " \r"
	start := len(value) - len(strings.TrimLeft(value, blanks))
	end := len(strings.TrimRight(value, blanks))
	var out strings.Builder
	for i, r := range value {
		switch {
		case r == 0:
			out.WriteString(`\00`)
		case i < start, i >= end, strings.ContainsRune(`,=+<>#;"\`, r):
			out.WriteString(`\` + string(r))
		default:
			out.WriteRune(r)
		}
	}
	return out.String()
}

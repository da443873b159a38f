package certs

import (
	"crypto/x509"
	"encoding/hex"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPrincipalsAreKafkas(t *testing.T) {
	recorded, err := os.ReadFile("testdata/kafka.tsv")
	require.NoError(t, err)
	require.NotEmpty(t, recorded)
	for line := range strings.Lines(string(recorded)) {
		fields := strings.Split(strings.TrimSpace(line), "\t")
		rules, want := fields[0], fields[1]
		subject, err := hex.DecodeString(fields[2])
		require.NoError(t, err)
		m, err := ParseMapping(rules)
		require.NoError(t, err, rules)
		c, err := Decode(ofChain([]*x509.Certificate{{RawSubject: subject}}).Encode())
		require.NoError(t, err)
		assert.Equal(t, want, m.userOf(c), "%s for %s", rules, c.Subject)
	}
}

func TestRulesThatCouldMeanSomethingElseAreRefused(t *testing.T) {
	for _, rules := range []string{",", "default", "DEFAULT,RULE:a/b", "RULE:a/b/X", "RULE:(?!a).*/b/", "RULE:[a-z&&[^b]]/b/",
		"RULE:[a[b]]/b/", "RULE:a)(b/c/", "RULE:a/$/", "RULE:a/${b}/", `RULE:(a)\1/b/`, "RULE:a*+/b/"} {
		_, err := ParseMapping(rules)
		assert.Error(t, err, rules)
	}
}

// The users are those of Java's Pattern and String.toLowerCase.
func TestOnlyASCIILettersMatchInBothCases(t *testing.T) {
	for _, c := range [][3]string{
		{`RULE:^CN=(.*)$/$1/L`, "CN=ADMİN", "admi\u0307n"},
		{`RULE:^CN=(.*)$/$1/L`, "CN=ΟΔΟΣ ΣΑΣ", "οδος σας"},
		{`RULE:(?i)^CN=(.*),OU=ops$/$1/`, "CN=admin,OU=OPS", "admin"},
		{`RULE:(?i)^CN=(.*),OU=ops$/$1/`, "CN=admin,OU=opſ", ""},
		{`RULE:(?i)CN=köln/x/`, "cn=KöLN", "x"},
		{`RULE:(?i)CN=köln/x/`, "CN=KÖLN", ""},
		{`RULE:(?i)CN=[a-z]{2,3}/x/`, "CN=aKs", "x"},
		{`RULE:(?i)CN=[a-z]{2,3}/x/`, "CN=a\u212as", ""},
		{`RULE:(?i)CN=\w+/x/`, "CN=ſ", ""},
		{`RULE:(?i)CN=[^s]/x/`, "CN=S", ""},
		{`RULE:(?i)CN=[^s]/x/`, "CN=ſ", "x"},
		{`RULE:(?i)CN=[^^a-c]/x/`, "CN=B", ""},
		{`RULE:(?i)CN=\Qa.s\E\x4b/x/`, "CN=A.Sk", "x"},
		{`RULE:(?i)CN=\Qa.s\E\x4b/x/`, "CN=A.ſk", ""},
		{`RULE:CN=(?i:a)(b(?i)c|d)e/$1/`, "CN=AbCe", "bC"},
		{`RULE:CN=(?i:a)(b(?i)c|d)e/$1/`, "CN=ABce", ""},
		{`RULE:CN=(?i:a)(b(?i)c|d)e/$1/`, "CN=AbcE", ""},
		{`RULE:(?is)CN=(?<user>a)(?-i)b/${user}/`, "CN=Ab", "A"},
		{`RULE:(?is)CN=(?<user>a)(?-i)b/${user}/`, "CN=AB", ""},
		{`RULE:(?i)CN=\p{Ll}+/x/`, "CN=Ää", "x"},
	} {
		m, err := ParseMapping(c[0])
		require.NoError(t, err, c[0])
		assert.Equal(t, c[2], m.userOf(Certificate{Subject: c[1]}), "%s for %s", c[0], c[1])
	}
}

package jsonschema

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A group is a schema with its cases, in the format of the public test suite.
type group struct {
	Description string
	Schema      json.RawMessage
	Tests       []struct {
		Description string
		Data        json.RawMessage
		Valid       bool
	}
}

func readGroups(t testing.TB, file string) (groups []group) {
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &groups))
	return groups
}

// run checks a group's verdicts, unless its schema is refused.
func (g group) run(t *testing.T) error {
	schema, err := Compile(g.Schema)
	if err != nil {
		return err
	}
	for _, c := range g.Tests {
		violation := schema.Validate(c.Data)
		assert.Equal(t, c.Valid, violation == nil, "%s: %s: %s: %v", g.Description, c.Description, c.Data, violation)
	}
	return nil
}

// The directory holds tests/draft2020-12 of json-schema-org/JSON-Schema-Test-Suite.
func TestSchemaPublicSuite(t *testing.T) {
	dir := os.Getenv("TEST_JSON_SCHEMA_SUITE")
	if dir == "" {
		t.Skip("set TEST_JSON_SCHEMA_SUITE to the suite's directory for draft 2020-12, as .ci/run does")
	}
	files, err := filepath.Glob(filepath.Join(dir, "*.json"))
	require.NoError(t, err)
	require.NotEmpty(t, files)
	ran, total := 0, 0
	for _, file := range files {
		for _, g := range readGroups(t, file) {
			err := g.run(t)
			if filepath.Base(file) == "refRemote.json" {
				continue
			}
			total += len(g.Tests)
			if err == nil {
				ran += len(g.Tests)
			} else {
				t.Logf("refused %s: %s: %v", filepath.Base(file), g.Description, err)
				assert.Regexp(t, `\$dynamicRef is not supported|is remote|\$schema .* is not supported`, err.Error())
			}
		}
	}
	t.Logf("ran %d of %d cases", ran, total)
	assert.GreaterOrEqual(t, 100*ran, 85*total)
}

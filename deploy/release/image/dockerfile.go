package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// parseLastStage returns the settings of the stage FROM scratch. It refuses what it does not reproduce, so that this
// image cannot silently differ from that of docker build.
func parseLastStage(dockerfile string) (v1.Config, error) {
	c := v1.Config{Volumes: map[string]struct{}{}, ExposedPorts: map[string]struct{}{}}
	_, stage, _ := strings.Cut(dockerfile, "\nFROM scratch\n")
	var copied []string
	for line := range strings.Lines(stage) {
		instruction, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		plain := !strings.ContainsAny(rest, ` "'$\`)
		var err error
		switch {
		case instruction == "" || instruction[0] == '#':
		case instruction == "COPY":
			copied = append(copied, rest)
		case instruction == "USER" && plain:
			c.User = rest
		case instruction == "VOLUME" && plain:
			c.Volumes[rest] = struct{}{}
		case instruction == "ENV" && plain:
			c.Env = append(c.Env, rest)
		case instruction == "EXPOSE" && strings.Trim(rest, "0123456789 ") == "":
			for port := range strings.FieldsSeq(rest) {
				c.ExposedPorts[port+"/tcp"] = struct{}{}
			}
		case instruction == "ENTRYPOINT":
			err = json.Unmarshal([]byte(rest), &c.Entrypoint)
		case instruction == "CMD":
			err = json.Unmarshal([]byte(rest), &c.Cmd)
		default:
			err = errors.ErrUnsupported
		}
		if err != nil {
			return c, fmt.Errorf("%s %s: %w", instruction, rest, err)
		}
	}
	if !slices.Equal(copied, copies) {
		return c, fmt.Errorf("the stage FROM scratch copies %q, but this program copies %q", copied, copies)
	}
	return c, nil
}

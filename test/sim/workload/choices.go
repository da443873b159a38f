package workload

import (
	"fmt"
	"hash/fnv"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
)

// Choices are the features, settings and faults that a seed selects. Each depends only on the seed and its own name, so
// adding or turning off one choice leaves the others as they were. Favor and Exclude are the exceptions.
type Choices struct {
	seed          uint64
	with, without []string
	fixed         map[string]string // if not nil, only these are on; the seed picks a value that is empty
	favored       map[string]int    // the least percentages; see Favor

	mu     sync.Mutex
	chosen map[string]string // the values that differ from the plain one; empty for a switch
	asked  map[string]bool   // the names that the run has considered
}

// NewChoices returns the choices of a seed. Those in with are turned on, and those in without get their plain value.
func NewChoices(seed uint64, with, without []string) *Choices {
	return &Choices{seed: seed, with: with, without: without, chosen: map[string]string{}, asked: map[string]bool{}, favored: map[string]int{}}
}

// fixedChoices returns choices of which only the listed ones are on. An entry is "name" or "name=value", and replaces
// an earlier one with that name.
func fixedChoices(seed uint64, list []string) *Choices {
	c := NewChoices(seed, nil, nil)
	c.fixed = map[string]string{}
	for _, entry := range list {
		name, value, _ := strings.Cut(entry, "=")
		c.fixed[name] = value
	}
	return c
}

// Rand returns a new generator whose numbers depend only on the seed and the name.
func (c *Choices) Rand(name string) *rand.Rand {
	h := fnv.New64a()
	h.Write([]byte(name))
	return rand.New(rand.NewPCG(c.seed, h.Sum64()))
}

// Drawn is On for a caller that does not use the feature: it ignores what is turned off, and records nothing.
func (c *Choices) Drawn(name string, percent int) bool {
	return c.Rand(name).IntN(100) < max(percent, c.favored[name])
}

// Favor raises the percentage of the named choices in this run. It must precede all other goroutines of the run.
func (c *Choices) Favor(percent int, names ...string) {
	for _, name := range names {
		c.favored[name] = percent
	}
}

// Exclude turns a choice off in this run, unless it was turned on by name. It must precede all other goroutines of the run.
func (c *Choices) Exclude(name string) {
	if !slices.Contains(c.with, name) {
		c.without = append(slices.Clip(c.without), name)
	}
}

// On reports whether a feature is on, which it is for the given percentage of seeds.
func (c *Choices) On(name string, percent int) bool {
	c.mu.Lock()
	c.asked[name] = true
	c.mu.Unlock()
	wanted := c.Drawn(name, percent) || slices.Contains(c.with, name)
	if c.fixed != nil {
		_, wanted = c.fixed[name]
	}
	if !wanted || slices.Contains(c.without, name) {
		return false
	}
	c.record(name, "")
	return true
}

// Fault is On for a fault. A fifth of the seeds have none at all, because some rules hold only then.
func (c *Choices) Fault(name string, percent int) bool {
	return c.On("faults", 80) && c.On(name, percent)
}

// Pick returns one of the values for the given percentage of seeds, and otherwise the plain one. It panics if a
// test has fixed the choice at another value.
func Pick[T any](c *Choices, name string, percent int, plain T, values ...T) T {
	if !c.On(name, percent) {
		return plain
	}
	value := OneOf(c.Rand(name+" value"), values...)
	if text := c.fixed[name]; text != "" {
		i := slices.IndexFunc(values, func(v T) bool { return fmt.Sprint(v) == text })
		if i < 0 {
			panic(fmt.Sprintf("the choice %s has no value %s", name, text))
		}
		value = values[i]
	}
	c.record(name, fmt.Sprint("=", value))
	return value
}

// OneOf returns a random one of the values.
func OneOf[T any](rng *rand.Rand, values ...T) T { return values[rng.IntN(len(values))] }

func (c *Choices) record(name, value string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.chosen[name] = value
}

// Asked returns the sorted names of all choices so far, including those that are off.
func (c *Choices) Asked() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Sorted(maps.Keys(c.asked))
}

// Chosen returns the sorted names of the choices so far that are not plain, and the same with their values.
func (c *Choices) Chosen() (names, described []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	names = slices.Sorted(maps.Keys(c.chosen))
	for _, name := range names {
		described = append(described, name+c.chosen[name])
	}
	return names, described
}

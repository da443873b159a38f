// Wiregen generates the encoders, decoders, annotated layouts and fuzz targets of wire messages from their Go types.
// Run it in the root of the module, or through make generate. It only parses source files, so it also works while
// they do not compile.
//
// A directive marks a type. The first paragraph of the type's comment and the comments of its fields become the
// descriptions in the protocol reference:
//
//	// Peek lists a queue's unsettled messages.
//	//
//	//wire:message label=PEEK
//	type Peek struct {
//		Name    string   // of the queue
//		Since   uint64   `wire:"means=time"`
//		Offsets []uint64 `wire:"max=MaxPeekItems,item=offset"`
//	}
//
// Exported fields are encoded in order. Integers are big-endian, a bool is a u8, a time.Duration is a u32 of
// milliseconds, a string or []byte has a u16 length, and any other slice has a u32 count. A struct is its fields.
//
// # Directives
//
// //wire:message generates the methods AppendTo and Decode and a fuzz target, and //wire:part generates appendTo and
// decode. Their options are separated by commas:
//
//	name=N    its name in annotate.Messages; by default that of the type
//	unlisted  it is not in annotate.Messages
//	label=L   its name in the errors of Decode; by default the same name
//	reuse     decoding keeps the memory of lists and of unchanged strings
//	nested    a message also gets decode, for hand-written code that reads it as a part of a larger structure
//	as=T      it has the layout of T, and hand-written methods appendTo and decode convert it
//	max=C     for a slice type, as for a field
//
// A hand-written method takes the place of the generated one with its name. A hand-written AppendTo or Decode can call
// the generated appendTo or decode. If the type has a method afterDecode, decoding calls it last, with the reader.
//
// # Field tags
//
//	wire:"-"    it is not encoded
//	name=N      its name in the layout; by default that of the field, beginning in lower case
//	means=S     the set in annotate.Values that its numbers are from, or time
//	max=C       the most items of a slice: a number, or a constant of this package or of package protocol
//	item=N      the name of a slice's item; for an array, the names of all items, separated by spaces
//	rename=A B  the layout calls the field A of a slice's items B
//	omit=F      the items of a slice are encoded without their field F
//	inline      the layout shows the fields of this listed type instead of its name
//	prefix=P    the layout puts P before the names of this struct's fields
//	flag        consecutive bools with this option share one u8, from the lowest bit on
//	alias       a []byte refers to the decoded message instead of copying from it
package main

import (
	"fmt"
	"io/fs"
	"os"
)

const (
	modulePath  = "github.com/millrace-mq/millrace"
	protocolDir = "protocol"

	codecFile  = "wire_gen.go" // in each package with declarations
	layoutFile = "protocol/annotate/messages_gen.go"
	fuzzFile   = "protocol/wire_gen_test.go"
)

func main() {
	if err := run("."); err != nil {
		fmt.Fprintln(os.Stderr, "wiregen:", err)
		os.Exit(1)
	}
}

// run brings the generated files of the module in dir up to date.
func run(dir string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	if _, err := root.Stat(protocolDir); err != nil {
		return fmt.Errorf("run it in the root of the module: %w", err)
	}
	files, err := changes(root.FS())
	if err != nil {
		return err
	}
	for name, text := range files {
		if text == nil {
			err = root.Remove(name)
		} else {
			err = root.WriteFile(name, text, 0o644)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// changes returns the new contents of the generated files that are missing or outdated, and nil for those to remove.
func changes(tree fs.FS) (map[string][]byte, error) {
	m := &module{tree: tree, packages: map[string]*sourcePackage{}}
	declared, generated, err := m.scan()
	if err != nil {
		return nil, err
	}
	files, err := generate(declared)
	if err != nil {
		return nil, err
	}
	for _, name := range generated {
		if files[name] == nil {
			files[name] = nil // its package has lost its last declaration
		}
	}
	for name, text := range files {
		if old, err := fs.ReadFile(tree, name); err == nil && text != nil && string(old) == string(text) {
			delete(files, name)
		}
	}
	return files, nil
}

// generate returns all generated files by their paths.
func generate(declared []*typeDecl) (map[string][]byte, error) {
	layouts, err := layoutTable(declared)
	if err != nil {
		return nil, err
	}
	outputs := map[string]*output{layoutFile: layouts, fuzzFile: fuzzTargets(declared)}
	for _, d := range declared {
		d.nested = d.nested || d.options.has("nested")
		markNested(d.shape, d.pkg.dir)
	}
	for _, d := range declared {
		name := d.pkg.dir + "/" + codecFile
		if outputs[name] == nil {
			outputs[name] = newOutput(d.pkg.name, d.pkg.dir)
		}
		writeCodec(outputs[name], d)
	}
	files := map[string][]byte{}
	for name, out := range outputs {
		if files[name], err = out.format(); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	}
	return files, nil
}

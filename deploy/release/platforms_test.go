package release

import (
	"bytes"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Compiling the programs for another platform takes minutes, and checking their types takes seconds.
func TestProgramsHaveNoTypeErrorOnAnyPlatform(t *testing.T) {
	sources := parsedFiles{positions: token.NewFileSet(), byPath: map[string]*ast.File{}}
	for platform, programs := range releasedPrograms(t) {
		t.Run(platform, func(t *testing.T) {
			system, architecture, _ := strings.Cut(platform, "_")
			checked := map[string]*types.Package{"unsafe": types.Unsafe}
			for _, p := range listPackages(t, system, architecture, programs) {
				if checked[p.ImportPath] != nil {
					continue
				}
				config := types.Config{
					Importer:         importer{checked, p.ImportMap},
					Sizes:            types.SizesFor("gc", architecture),
					IgnoreFuncBodies: !strings.HasPrefix(p.ImportPath, module),
					Error:            func(err error) { assert.NoError(t, err) },
				}
				result, err := config.Check(p.ImportPath, sources.positions, sources.of(t, p), nil)
				require.NoError(t, err)
				checked[p.ImportPath] = result
			}
			require.Contains(t, checked, broker)
		})
	}
}

// releasedPrograms returns the main packages that GoReleaser builds for each platform.
func releasedPrograms(t *testing.T) map[string][]string {
	configuration, err := os.ReadFile("../../.goreleaser.yaml")
	require.NoError(t, err)
	lists := regexp.MustCompile(`targets: \[(.*)\]`).FindAllStringSubmatch(string(configuration), -1)
	require.Len(t, lists, 2)

	programs := map[string][]string{}
	for i, program := range []string{broker, gateway} {
		for platform := range strings.SplitSeq(lists[i][1], ", ") {
			programs[platform] = append(programs[platform], program)
		}
	}
	return programs
}

type listedPackage struct {
	ImportPath string
	Dir        string
	GoFiles    []string
	ImportMap  map[string]string // of the packages that the standard library vendors
}

// listPackages returns the packages of the programs, each after those that it imports.
func listPackages(t *testing.T, system, architecture string, programs []string) []listedPackage {
	list := exec.Command("go", append([]string{"list", "-deps", "-json=ImportPath,Dir,GoFiles,ImportMap"}, programs...)...)
	list.Dir = "../../gateway" // whose workspace has both modules
	list.Env = append(list.Environ(), "GOOS="+system, "GOARCH="+architecture, "CGO_ENABLED=0")
	list.Stderr = t.Output()
	out, err := list.Output()
	require.NoError(t, err)

	var packages []listedPackage
	for decoder := json.NewDecoder(bytes.NewReader(out)); decoder.More(); {
		var p listedPackage
		require.NoError(t, decoder.Decode(&p))
		packages = append(packages, p)
	}
	return packages
}

// parsedFiles parses each file once, because the platforms share most of them.
type parsedFiles struct {
	positions *token.FileSet
	byPath    map[string]*ast.File
}

func (f parsedFiles) of(t *testing.T, p listedPackage) []*ast.File {
	var files []*ast.File
	for _, name := range p.GoFiles {
		path := filepath.Join(p.Dir, name)
		if f.byPath[path] == nil {
			file, err := parser.ParseFile(f.positions, path, nil, parser.SkipObjectResolution)
			require.NoError(t, err)
			f.byPath[path] = file
		}
		files = append(files, f.byPath[path])
	}
	return files
}

type importer struct {
	checked  map[string]*types.Package
	vendored map[string]string
}

func (i importer) Import(path string) (*types.Package, error) {
	if vendored, ok := i.vendored[path]; ok {
		path = vendored
	}
	return i.checked[path], nil
}

package debian

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

const (
	serviceLink = "etc/systemd/system/multi-user.target.wants/millrace.service"
	gatewayLink = "etc/systemd/system/multi-user.target.wants/millrace-gateway.service"
	socketLink  = "etc/systemd/system/sockets.target.wants/millrace.socket"

	configFile   = "etc/millrace/millrace.conf"
	editedConfig = "# listen.api = off\n"
	firstConfig  = "listen.api = 127.0.0.1:7680\n"
)

// scratchRoot is an empty directory that the real dpkg and deb-systemd-helper install into. No systemd runs
// there, so what the scripts ask of one is written to a file.
type scratchRoot struct {
	t        *testing.T
	dir, deb string
}

func write(t *testing.T, path, text string) {
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(t, os.WriteFile(path, []byte(text), 0o755))
}

func read(t *testing.T, path string) string {
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(text)
}

// scriptsPackage builds a package of the units and the maintainer scripts. The scripts' test for a running
// systemd is made true.
func scriptsPackage(t *testing.T) string {
	tree := filepath.Join(t.TempDir(), "tree")
	for _, name := range []string{"preinst", "postinst", "prerm", "postrm"} {
		write(t, filepath.Join(tree, "DEBIAN", name), strings.ReplaceAll(read(t, name), `[ -z "$DPKG_ROOT" ] && [ -d /run/systemd/system ]`, "true"))
	}
	write(t, filepath.Join(tree, "DEBIAN/control"), "Package: millrace\nVersion: 1\nArchitecture: all\nMaintainer: test <test@millrace.invalid>\nDescription: test\n")
	write(t, filepath.Join(tree, "usr/share/millrace/millrace.conf"), firstConfig)
	for _, unit := range []string{"millrace.service", "millrace.socket", "millrace-gateway.service", "millrace-backup.service", "millrace-outbox.service"} {
		write(t, filepath.Join(tree, "usr/lib/systemd/system", unit), read(t, "../systemd/"+unit))
	}
	output(t, quick, "dpkg-deb", "--root-owner-group", "--build", tree, tree+".deb")
	return tree + ".deb"
}

func newScratchRoot(t *testing.T, deb string) *scratchRoot {
	system.Tool(t, "dpkg")
	system.Tool(t, "deb-systemd-helper")
	r := &scratchRoot{t: t, dir: t.TempDir(), deb: deb}
	write(t, r.path("var/lib/dpkg/status"), "")
	write(t, r.path("fake/systemd-sysusers"), "#!/bin/sh\n")
	write(t, r.path("fake/deb-systemd-invoke"), "#!/bin/sh\necho \"$@\" >> \"$DPKG_ROOT/asked\"\n")
	write(t, r.path("fake/systemctl"), "#!/bin/sh\n[ \"$2\" != is-enabled ] || test -L \"$DPKG_ROOT\"/etc/systemd/system/*.wants/\"$3\"\n")
	return r
}

func (r *scratchRoot) path(name string) string { return filepath.Join(r.dir, name) }

// dpkg runs dpkg and returns what the scripts asked systemd to do.
func (r *scratchRoot) dpkg(args ...string) string {
	write(r.t, r.path("asked"), "")
	env := []string{"PATH=" + r.path("fake") + ":" + os.Getenv("PATH") + ":/usr/sbin:/sbin"}
	output(r.t, env, "dpkg", append([]string{"--root=" + r.dir, "--log=" + r.path("log"), "--force-script-chrootless", "--force-not-root", "--force-unsafe-io"}, args...)...)
	return read(r.t, r.path("asked"))
}

func (r *scratchRoot) install() string { return r.dpkg("--install", r.deb) }

func (r *scratchRoot) enabled(link string) bool {
	_, err := os.Lstat(r.path(link))
	return err == nil
}

func (r *scratchRoot) enable(link string) {
	require.NoError(r.t, os.MkdirAll(filepath.Dir(r.path(link)), 0o755))
	require.NoError(r.t, os.Symlink("/usr/lib/systemd/system/"+filepath.Base(link), r.path(link)))
}

func TestMaintainerScriptsKeepTheServiceState(t *testing.T) {
	system.Tool(t, "dpkg-deb")
	deb := scriptsPackage(t)
	for name, test := range map[string]func(*testing.T, *scratchRoot){
		"install, upgrade, remove, install, purge": func(t *testing.T, r *scratchRoot) {
			require.Equal(t, "start millrace.service\n", r.install())
			require.False(t, r.enabled(socketLink) || r.enabled(gatewayLink))
			require.Equal(t, "try-restart millrace.service millrace-gateway.service millrace-backup.service millrace-outbox.service\n", r.install())
			r.enable(socketLink)
			r.enable(gatewayLink)
			require.Equal(t, "stop millrace-gateway.service millrace-backup.service millrace-outbox.service millrace.socket millrace.service\n", r.dpkg("--remove", "millrace"))
			require.Equal(t, "start millrace.socket\nstart millrace.service\nstart millrace-gateway.service\n", r.install())
			r.dpkg("--purge", "millrace")
			require.False(t, r.enabled(serviceLink) || r.enabled(socketLink) || r.enabled(gatewayLink))
		},
		"only a first installation writes the configuration": func(t *testing.T, r *scratchRoot) {
			r.install()
			write(t, r.path(configFile), editedConfig)
			r.install()
			require.Equal(t, editedConfig, read(t, r.path(configFile)))
			r.dpkg("--remove", "millrace")
			r.install()
			require.Equal(t, editedConfig, read(t, r.path(configFile)))
			require.NoError(t, os.Remove(r.path(configFile)))
			r.install()
			require.NoFileExists(t, r.path(configFile))

			r.dpkg("--purge", "millrace")
			r.install()
			require.Equal(t, firstConfig, read(t, r.path(configFile)))
			r.dpkg("--purge", "millrace")
			require.NoFileExists(t, r.path(configFile))
		},
		"a configuration that precedes the installation is kept": func(t *testing.T, r *scratchRoot) {
			write(t, r.path(configFile), "auth = on\n")
			r.install()
			require.Equal(t, "auth = on\n", read(t, r.path(configFile)))
		},
		"a disabled service stays disabled": func(t *testing.T, r *scratchRoot) {
			r.install()
			require.NoError(t, os.Remove(r.path(serviceLink)))
			r.dpkg("--remove", "millrace")
			require.Empty(t, r.install())
			require.False(t, r.enabled(serviceLink))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, newScratchRoot(t, deb))
		})
	}
}

//go:build linux

package deploy_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
)

// The init container installs the plugins where containerd looks for them, and writes below /usr only if that requires
// it.
func TestInstallCNI(t *testing.T) {
	const (
		image = `mkdir -p image settings node/etc/containerd host/opt/cni/bin host/etc/cni/net.d host/usr/lib
			for name in towtank-agent towtank-cni loopback portmap; do
				printf '#!/bin/sh\necho \\"1.1.0\\"\n' >image/$name; chmod +x image/$name
			done
			`
		debian  = `echo '  bin_dir = "/usr/lib/cni"' >node/etc/containerd/config.toml; `
		portmap = "install -D /bin/true host/usr/lib/cni/portmap"
		opt     = "opt/cni/bin/loopback opt/cni/bin/portmap opt/cni/bin/towtank-cni"
		both    = opt + " usr/lib/cni/loopback usr/lib/cni/portmap usr/lib/cni/towtank-cni"
	)
	objects := clusterWithManifests(t)
	pod := get[*appsv1.DaemonSet](t, objects, "DaemonSet", "towtank-agent").Spec.Template.Spec
	script := pod.InitContainers[0].Args[0]
	script = strings.NewReplacer("/host/", "./host/", "/node/", "./node/", "/etc/towtank/", "settings/",
		"/usr/local/bin/", "image/", " /usr/lib/cni/", " image/").Replace(script)
	conflist := get[*corev1.ConfigMap](t, objects, "ConfigMap", "towtank-agent").Data["10-towtank.conflist"]
	for name, c := range map[string]struct {
		node, plugins string
		oldPortmap    bool
	}{
		"no configuration": {plugins: opt},
		"a comment":        {node: `echo '# bin_dir = "/usr/lib/cni"' >node/etc/containerd/config.toml`, plugins: opt},
		"Debian":           {node: debian, plugins: both},
		"Debian's portmap": {node: debian + portmap, plugins: both, oldPortmap: true},
		"a link":           {node: debian + "mkdir other; ln -s ../../../other host/usr/lib/cni", plugins: opt},
		"mkdir fails":      {node: debian + "rmdir host/usr/lib; touch host/usr/lib", plugins: opt},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			run := func(script string) string {
				cmd := exec.Command("sh", "-ec", script, "sh", conflist)
				cmd.Dir, cmd.Env = dir, append(os.Environ(), "PATH="+filepath.Join(dir, "image")+":"+os.Getenv("PATH"))
				out, err := cmd.CombinedOutput()
				if err != nil {
					t.Fatalf("%v: %s", err, out)
				}
				return strings.Join(strings.Fields(string(out)), " ")
			}
			run(image + `echo "$1" >settings/10-towtank.conflist; ` + c.node)
			run(script)
			if got := run("cd host; find -L opt usr -type f -perm -100 | sort"); got != c.plugins {
				t.Errorf("the node has %s, want %s", got, c.plugins)
			}
			got := run("cat host/etc/cni/net.d/10-towtank.conflist")
			if strings.Contains(got, "1.1.0") == c.oldPortmap {
				t.Errorf("the CNI configuration must offer 1.1.0 only if portmap supports it: %s", got)
			}
		})
	}
}

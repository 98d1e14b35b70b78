package runner_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
)

const (
	webService = "apiVersion: v1\nkind: Service\nmetadata: {name: web}\n" +
		"spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}\n"
	webPod = `{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "labels": {"app": "web"}},
"spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "c"}]}}`
	widgets = `apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec: {group: example.com, scope: Namespaced, names: {kind: Widget, plural: widgets}, versions: [{name: v1}]}
`
	widget = "apiVersion: example.com/%s\nkind: Widget\nmetadata: {name: w}\n"
)

// runBeside runs the lines on one node, with the given files on disk. It returns the report, or the error.
func runBeside(t *testing.T, lines string, files map[string]string) string {
	t.Helper()
	g := NewWithT(t)
	dir := t.TempDir()
	for name, text := range files {
		path := filepath.Join(dir, name)
		g.Expect(os.MkdirAll(filepath.Dir(path), 0o755)).To(Succeed())
		g.Expect(os.WriteFile(path, []byte(text), 0o644)).To(Succeed())
	}
	text := "nodes n1\n" + lines + "\n"
	f, err := lang.ParseBeside("x.scenario", []byte(text), lang.FilesIn(dir))
	if err != nil {
		return err.Error()
	}
	var out bytes.Buffer
	if _, err := runner.Run(f, runner.Options{Seed: 1}, &report.Text{W: &out}); err != nil {
		return err.Error()
	}
	return out.String()
}

func TestApplyReadsDirectoriesAndCustomResources(t *testing.T) {
	const passes = "PASS sim "
	type files = map[string]string
	v1 := fmt.Sprintf(widget, "v1")
	for _, c := range []struct {
		name, lines string
		files       files
		want        string
	}{
		{"a directory",
			"apply app/\nsettle\nprobe node/n1 -> svc/default/web expect backend=default/web\ndelete app/\nsettle\n" +
				"expect-status service default/web count=0",
			files{"app/a.yaml": webService, "app/b.json": webPod, "app/notes.txt": "x", "app/sub/c.txt": "x"}, passes},
		{"a subdirectory that another line applies", "apply app\napply app/sub/",
			files{"app/a.yaml": webService, "app/sub/b.json": webPod}, passes},
		{"a mistake in its second file", "apply app",
			files{"app/a.yaml": webService, "app/b.yaml": webService + "sepc: {}\n"}, `app/b.yaml:5: .*sepc`},
		{"no manifest in it", "apply app", files{"app/notes.txt": "x"},
			`x.scenario:2: apply: app: found a directory without`},
		{"a chart", "apply app", files{"app/Chart.yaml": "name: app"}, `found Chart.yaml, allowed: plain manifests`},
		{"a custom resource", "apply crd.yaml\napply w.yaml\ndelete w.yaml", files{"crd.yaml": widgets, "w.yaml": v1},
			`(?s)widget default/w created \(has no effect here\).*` + passes},
		{"one after its definition", "apply all.yaml", files{"all.yaml": widgets + "---\n" + v1}, passes},
		{"one without a definition", "apply w.yaml", files{"w.yaml": v1}, `w.yaml:2: .*unknown kind "Widget"`},
		{"one of another version", "apply all.yaml", files{"all.yaml": widgets + "---\n" + fmt.Sprintf(widget, "v2")},
			`all.yaml:6: .*found "example.com/v2" for kind Widget, allowed: example.com/v1`},
		{"a missing separator", "apply two.yaml", files{"two.yaml": widgets + webService},
			`cannot be run.*two.yaml:6: .*is a line --- missing\?`},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			got := runBeside(t, c.lines, c.files)
			NewWithT(t).Expect(got).To(And(MatchRegexp(c.want), Not(ContainSubstring("notes="))))
		})
	}
	nested := runBeside(t, "apply app", files{"app/a.yaml": webService, "app/sub/deep/b.json": webPod})
	NewWithT(t).Expect(nested).To(MatchRegexp(`(?s)skipped the manifests in app/sub/deep\..*notes=1`))
	custom := runBeside(t, "apply crd.yaml", files{"crd.yaml": widgets})
	NewWithT(t).Expect(strings.Count(custom, "effect here")).To(Equal(1), custom)
}

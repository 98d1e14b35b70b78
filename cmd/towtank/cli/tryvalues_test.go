package cli_test

import (
	"os"
	"strings"
	"testing"
)

// needHelm skips the test unless make test-chart runs it. That target has Helm, and selects the tests with Helm in
// their names.
func needHelm(t *testing.T) {
	t.Helper()
	if name, _, _ := strings.Cut(t.Name(), "/"); !strings.Contains(name, "Helm") {
		t.Fatalf("make test-chart would not run %s: add Helm to its name", name)
	}
	if os.Getenv("TOWTANK_CHART") == "" {
		t.Skip("part of make test-chart") // make test needs only Go
	}
}

// shopChart returns the files of a chart in the directory chart. Its Service needs the value served.
func shopChart(t *testing.T) map[string]string {
	needHelm(t)
	return map[string]string{
		"chart/Chart.yaml": "apiVersion: v2\nversion: 1.0.0\nname: shop\n", "prod.yaml": "served: true\n",
		"chart/templates/pods.yaml": deployment("api") + deployment("c-{{ .Release.Name }}-c"),
		"chart/templates/service.yaml": `{{ if and .Values.served (.Capabilities.APIVersions.Has ` +
			`"monitoring.coreos.com/v1/ServiceMonitor") }}` + "\n" + service("api", "") + "{{ end }}",
	}
}

func TestTryReadsHelmValuesAtBothRevisions(t *testing.T) {
	files := shopChart(t)
	checkout := dir(t, files)
	repository(t, files)
	expectTry(t, "chart --set served=true --release blue", 0, "Service default/api:80", "c-blue-c")
	expectTry(t, "chart --values prod.yaml --against main", 0)
	rewrite(t, "prod.yaml", "served: false\n")
	expectTry(t, "chart --values prod.yaml --against main", 1, "LOST", "Service default/api is gone")
	expectTry(t, "chart --values prod.yaml --against "+checkout+"/chart", 1, "LOST")
	rewrite(t, "new.yaml", "served: false\n")
	expectTry(t, "chart --values new.yaml --against main --strict", 1, "main has no file new.yaml")
	rewrite(t, "new.yaml", "a: [\n")
	expectTry(t, "chart --values new.yaml", 2, "--values: new.yaml:")
	expectTry(t, "chart --values "+watchedServer(t), 2, "--values: ")
	expectTry(t, "chart --release=--debug", 2, `release name "--debug"`)
	expectOf(t, api, "--set a=b", 2, "found no Helm chart")
}

func TestSARIFPointsToAChangedLineOfAHelmChart(t *testing.T) {
	files := shopChart(t)
	repository(t, files)
	const line, template = "chart --values prod.yaml --against main --format sarif", "chart/templates/service.yaml"
	rewrite(t, "prod.yaml", "served: false\n")
	expectTry(t, line, 1, `"uri": "prod.yaml"`)
	rewrite(t, "prod.yaml", files["prod.yaml"])
	rewrite(t, template, strings.Replace(files[template], "81", "82", 1))
	expectTry(t, line, 1, `"uri": "`+template, `"startLine": 3`)
}

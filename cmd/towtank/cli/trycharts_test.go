package cli_test

import (
	"net/http"
	"net/http/httptest"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
)

func TestTryRendersHelmChartsOfAKustomization(t *testing.T) {
	files := shopChart(t)
	overlay := func(values string) string {
		return "namespace: shop\nnamePrefix: p-\nhelmGlobals: {chartHome: ..}\n" +
			"helmCharts: [{name: chart, releaseName: blue, valuesFile: values.yaml, " + values + "}]"
	}
	files["app/kustomization.yaml"] = overlay("")
	files["app/values.yaml"] = "served: true\n"
	repository(t, files)
	expectTry(t, "app --strict", 0, "Service shop/p-api:80", "shop/p-c-blue-c")
	if _, out, _ := call(t, "", "try", ".", "--json"); strings.Contains(out, "release-name") {
		t.Errorf("the chart is also rendered without its values:\n%s", out)
	}
	rewrite(t, "app/kustomization.yaml", overlay("valuesInline: {served: false}, valuesMerge: merge"))
	expectTry(t, "app --against main", 0)
	rewrite(t, "app/kustomization.yaml", overlay("valuesInline: {served: false}"))
	expectTry(t, "app --against main", 1, "Service shop/p-api is gone")
	rewrite(t, "app/kustomization.yaml", overlay(""))
	rewrite(t, "chart/templates/service.yaml", "")
	expectTry(t, "app --against main", 1, "Service shop/p-api is gone")
	rewrite(t, "chart/templates/service.yaml", "{{ fail `no database` }}")
	expectTry(t, "app", 2, "helmCharts", "no database")
}

// Each way of naming a remote chart gets it from a repository on loopback, but only with --pull.
func TestTryPullsHelmChartsOnlyIfAsked(t *testing.T) {
	files := shopChart(t)
	served := t.TempDir()
	for _, name := range []string{"HELM_CACHE_HOME", "HELM_CONFIG_HOME", "XDG_CACHE_HOME"} {
		t.Setenv(name, t.TempDir())
	}
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		http.FileServer(http.Dir(served)).ServeHTTP(w, r)
	}))
	defer server.Close()
	for _, args := range [][]string{{"package", dir(t, files) + "/chart", "-d", served}, {"repo", "index", served}} {
		if out, err := exec.Command("helm", args...).CombinedOutput(); err != nil {
			t.Fatalf("helm %s: %v: %s", args[0], err, out)
		}
	}
	url, db := "'"+server.URL+"'", deployment("db")
	repository(t, map[string]string{
		"flux/r.yaml": db + resource("source.toolkit.fluxcd.io/v1", "HelmRepository", "s", "url: "+url) +
			resource("helm.toolkit.fluxcd.io/v2", "HelmRelease", "r", "values: {served: true}, chart: {spec: {"+
				"chart: shop, version: 1.x, sourceRef: {kind: HelmRepository, name: s}}}"),
		"argo/a.yaml": db + resource("argoproj.io/v1alpha1", "Application", "a", "source: {repoURL: "+url+
			", chart: shop, targetRevision: 1.0.0, helm: {values: 'served: true'}}"),
		"kustomize/kustomization.yaml": "helmCharts: [{name: shop, version: 1.0.0, repo: " + url +
			", valuesInline: {served: true}}]",
		"umbrella/Chart.yaml": "apiVersion: v2\nname: all\nversion: 1.0.0\n" +
			"dependencies: [{name: shop, version: 1.0.0, repository: " + url + "}]",
		"umbrella/values.yaml": "shop: {served: true}",
	})
	for input, status := range map[string]int{"flux": 1, "argo": 1, "kustomize": 2, "umbrella": 2} {
		charts := " --strict --charts " + t.TempDir()
		requests.Store(0)
		expectTry(t, input+charts, status, "add --pull")
		if requests.Load() > 0 {
			t.Errorf("%s: the repository was asked without --pull", input)
		}
		expectTry(t, input+charts+" --pull", 0, "Service default/api:80")
		requests.Store(0)
		expectTry(t, input+charts, 0, "Service default/api:80")
		if requests.Load() > 0 {
			t.Errorf("%s: the repository was asked for a stored chart", input)
		}
	}
	expectTry(t, "argo --pull --against main --strict", 0)
	server.Close()
	expectTry(t, "argo --pull --strict", 0, "Service default/api:80")
	expectTry(t, "flux --pull", 2, "cannot pull the chart shop 1.x")
}

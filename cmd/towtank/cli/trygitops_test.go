package cli_test

import (
	"strings"
	"testing"

	"towtank/lib/slow"
)

func TestTryGoesOnAfterAPartThatFails(t *testing.T) {
	slow.Test(t)
	t.Chdir(dir(t, map[string]string{
		"web.yaml": deployment("web") + service("sql", ""), "lost/kustomization.yaml": "resources: [gone.yaml]",
		"half/kustomization.yaml": "resources: [api.yaml, ../up.conf]\nhelmCharts: [{name: db}]" +
			"\npatches: [{path: db}]\nconfigMapGenerator: [{name: c, files: ['a=" + watchedServer(t) + "']}]",
		"half/db": deployment("cache") + deployment("db"), "up.conf": deployment("up"), "half/api.yaml": api,
		"bad/kustomization.yaml": "resources: [s.yaml]", "bad/s.yaml": service("bad", "type: Wrong,"),
	}))
	expectTry(t, ".", 2, "Service default/api:80/tcp   ✓", "Service default/sql:80/tcp   ?", "3 parts with errors",
		"gone.yaml", "half/charts/db is no chart", "../up.conf", "spec.type", "The result is incomplete")
	expectTry(t, ". --json --disable input-not-read", 2, `"ok":false`)
	expectTry(t, "web.yaml half/api.yaml --against . --json", 2, `"ok":false`, "gone.yaml")
	for _, args := range [][]string{{"suggest", "."}, {"try", ".", "--format=expect"}} {
		if code, out, _ := call(t, "", args...); code != 2 || out != "" {
			t.Errorf("%s: status %d, want 2 and no output:\n%s", args, code, out)
		}
	}
}

func TestTryFollowsFlux(t *testing.T) {
	flux := func(path, port string) string {
		return resource("kustomize.toolkit.fluxcd.io/v1", "Kustomization", "apps", "path: "+path+", "+
			"targetNamespace: shop, sourceRef: {kind: GitRepository, name: s}, postBuild: {"+port+"}")
	}
	repository(t, map[string]string{"prod/apps.yaml": flux("./apps", ""),
		"apps/all.yaml": deployment("web") + strings.Replace(api, "targetPort: 81", "targetPort: '${PORT:=81}'", 1)})
	expectTry(t, "prod --strict", 0, "Service shop/api:80/tcp   ✓")
	expectTry(t, ". --strict", 0, "Service shop/api:80/tcp   ✓") // the file without its variables would be invalid
	rewrite(t, "prod/apps.yaml", flux("./apps", "substitute: {PORT: '82'}"))
	expectTry(t, "prod --against main", 1, "LOST", "Service shop/api:80")
	rewrite(t, "prod/db.yaml", deployment("db"))
	rewrite(t, "test/apps.yaml", flux("./other", ""))
	expectTry(t, "prod test --strict", 1, "several environments; name one of them: prod/apps.yaml, test/apps.yaml")
	rewrite(t, "prod/apps.yaml", flux("./apps", "substituteFrom: [{kind: Secret, name: s}]"))
	expectTry(t, "prod --strict", 1, "not read completely", "targetPort")
	rewrite(t, "prod/apps.yaml", flux("..", ""))
	expectTry(t, "prod --strict", 1, "the repository has no ..")
}

func TestTryFollowsArgoAndHelmReleases(t *testing.T) {
	files := shopChart(t)
	files["argo/set.yaml"] = deployment("db") + resource("argoproj.io/v1alpha1", "ApplicationSet", "all",
		"generators: [{git: {directories: [{path: 'ch*'}]}}], template: {metadata: {name: '{{path.basename}}'}, "+
			"spec: {destination: {namespace: shop}, source: {repoURL: 'https://example.org/shop.git', "+
			"path: '{{ .path.path }}', helm: {valueFiles: [../prod.yaml]}}}}")
	files["flux/release.yaml"] = deployment("db") + resource("helm.toolkit.fluxcd.io/v2", "HelmRelease", "r",
		"targetNamespace: shop, values: {served: true}, chart: {spec: {chart: chart}}")
	repository(t, files)
	expectTry(t, "flux --strict", 1, "add --pull or --charts")
	expectTry(t, "flux --strict --charts .", 0, "Service shop/api:80", "shop/c-shop-r-c")
	expectTry(t, "argo --strict", 0, "Service shop/api:80", "shop/c-chart-c")
	rewrite(t, "prod.yaml", "served: false\n")
	expectTry(t, "argo --against main", 1, "Service shop/api is gone")
	runGit(t, "remote", "add", "origin", "https://example.org/other")
	expectTry(t, "argo --strict", 1, "its source is another repository, shop")
}

func TestTryReadsFollowedObjectsOnceAndInPlace(t *testing.T) {
	app := func(path string) string {
		return resource("argoproj.io/v1alpha1", "Application", path, "source: {path: "+path+"}")
	}
	repository(t, map[string]string{"apps.yaml": app("api") + app("plain"), "plain/web.yaml": deployment("web"),
		"api/kustomization.yaml": "resources: [api.yaml]", "api/api.yaml": api,
		"all/kustomization.yaml": "resources: [../api, db.yaml]", "all/db.yaml": deployment("db")})
	expectTry(t, ". --strict", 0, "default/db-0", "default/web-0", "Service default/api:80")
	rewrite(t, "z/example.yaml", strings.Replace(service("api", ""), "81", "82", 1))
	expectTry(t, ".", 0, "[duplicate-object]")
	expectTry(t, "apps.yaml z/example.yaml", 1, "port 82")
	rewrite(t, "plain/policy.yaml", admitting("ports: [{port: 80}]"))
	expectTry(t, "apps.yaml --against main", 1, "LOST", "plain/policy.yaml:2: NetworkPolicy default/api")
}

// Each of these changes breaks a connection, or cannot be tested. A reference must not hide that.
func TestTryHidesNoChangeBehindAReference(t *testing.T) {
	slow.Test(t)
	app := func(name, source string) string {
		return resource("argoproj.io/v1alpha1", "Application", name, "source: {"+source+"}")
	}
	broken := strings.Replace(api, "targetPort: 81", "targetPort: 82", 1)
	web := deployment("web")
	t.Run("two environments", func(t *testing.T) {
		repository(t, map[string]string{"apps.yaml": app("prod", "path: a") + app("test", "path: a"), "a/a.yaml": api})
		expectTry(t, ". --strict", 1, "both create")
		expectTry(t, ". --strict --against main", 0)
	})
	t.Run("a change in the second environment", func(t *testing.T) {
		repository(t, map[string]string{"apps.yaml": app("prod", "path: a") + app("test", "path: b"), "a/a.yaml": api,
			"b/a.yaml": api})
		expectTry(t, "apps.yaml", 0, "both create")
		rewrite(t, "b/a.yaml", broken)
		expectTry(t, "apps.yaml --strict --against main", 1, "b/a.yaml belongs to Application default/test")
	})
	t.Run("a path that breaks", func(t *testing.T) {
		repository(t, map[string]string{"apps.yaml": web + app("a", "path: a") + app("stale", "path: gone"),
			"a/kustomization.yaml": "resources: [a.yaml]", "a/a.yaml": deployment("job")})
		expectTry(t, "apps.yaml --against main", 0)
		for _, text := range []string{"resources: [b.yaml]", "resources: [a.yaml]\nnonsense: true"} {
			rewrite(t, "a/kustomization.yaml", text)
			expectTry(t, "apps.yaml --against main", 2, "Application default/a can no longer be rendered")
		}
		rewrite(t, "apps.yaml", web+app("a", "path: b"))
		expectTry(t, "apps.yaml --against main", 2, "the repository has no b")
	})
	t.Run("a change in a release that is not read", func(t *testing.T) {
		release := func(port string) string {
			return web + resource("helm.toolkit.fluxcd.io/v2", "HelmRelease", "cache",
				"chart: {spec: {chart: redis}}, values: {port: "+port+"}")
		}
		repository(t, map[string]string{"apps.yaml": release("1")})
		rewrite(t, "apps.yaml", "# a comment\n"+release("1"))
		expectTry(t, "apps.yaml --strict --against main", 0)
		rewrite(t, "apps.yaml", release("2"))
		expectTry(t, "apps.yaml --strict --against main", 1, "HelmRelease default/cache only refers to manifests")
	})
	t.Run("a new path that is broken", func(t *testing.T) {
		repository(t, map[string]string{"apps.yaml": web})
		rewrite(t, "apps.yaml", web+app("a", "path: typo"))
		expectTry(t, "apps.yaml --against main", 2, "Application default/a is new, and cannot be rendered")
	})
	t.Run("a path with a remote resource or a plugin", func(t *testing.T) {
		const resources = "resources: [a.yaml, 'https://example.com/more.yaml']\n"
		repository(t, map[string]string{"apps.yaml": web + app("a", "path: a") + app("b", "path: b"),
			"a/kustomization.yaml": resources, "a/a.yaml": deployment("job"),
			"b/kustomization.yaml": "resources: [b.yaml]",
			"b/b.yaml":             resource("v1", "Service", "b", "clusterIP: None"),
			"b/secrets.yaml":       "{apiVersion: example.com/v1, kind: Secrets, metadata: {name: s}}"})
		rewrite(t, "b/kustomization.yaml", "resources: [b.yaml]\ngenerators: [secrets.yaml]")
		expectTry(t, "apps.yaml --against main", 0, "plugins disabled")
		rewrite(t, "a/kustomization.yaml", resources+"patches: [{path: gone.yaml}]")
		expectTry(t, "apps.yaml --against main", 2, "Application default/a can no longer be rendered")
	})
	t.Run("a wrong selector beside a release", func(t *testing.T) {
		release := resource("helm.toolkit.fluxcd.io/v2", "HelmRelease", "cache", "chart: {spec: {chart: redis}}")
		selecting := func(app string) string {
			return web + release + resource("v1", "Service", "s", "selector: {app: "+app+"}, ports: [{port: 80}]")
		}
		repository(t, map[string]string{"right.yaml": selecting("redis-master"), "wrong.yaml": selecting("frontend")})
		expectTry(t, "right.yaml", 0, "may be those of HelmRelease default/cache")
		expectTry(t, "wrong.yaml", 1, "selector app=frontend matches no Pod")
	})
	t.Run("a part with an unknown variable", func(t *testing.T) {
		unknown := strings.Replace(api, "targetPort: 81", "targetPort: '${PORT}'", 1)
		repository(t, map[string]string{"apps/all.yaml": unknown + deployment("db"),
			"prod/apps.yaml": web + resource("kustomize.toolkit.fluxcd.io/v1", "Kustomization", "apps",
				"path: ./apps, sourceRef: {kind: GitRepository, name: s}, "+
					"postBuild: {substituteFrom: [{kind: Secret, name: s}]}")})
		expectTry(t, "prod --strict --against main", 0)
		rewrite(t, "apps/all.yaml", unknown)
		expectTry(t, "prod --strict --against main", 1, "not read completely")
	})
	t.Run("an export in the work tree", func(t *testing.T) {
		apps := web + app("a", "path: a")
		repository(t, map[string]string{"cl/apps.yaml": apps, "old/cl/apps.yaml": apps, "a/a.yaml": broken,
			"old/a/a.yaml": api})
		expectTry(t, "cl --against old/cl", 1, "LOST")
	})
	t.Run("an overlay with the same base", func(t *testing.T) {
		repository(t, map[string]string{"apps.yaml": web + app("dev", "path: dev"), "base/a.yaml": api,
			"base/kustomization.yaml": "resources: [a.yaml]", "dev/kustomization.yaml": "resources: [../base]",
			"prod/kustomization.yaml": "resources: [../base]\npatches: [{target: {kind: Service}, " +
				"patch: '[{\"op\": \"replace\", \"path\": \"/spec/ports/0/targetPort\", \"value\": 82}]'}]"})
		expectTry(t, "apps.yaml prod", 1, "port 82")
	})
}

func TestTryHidesNoChangeBehindHelmValuesOrCharts(t *testing.T) {
	files := shopChart(t)
	files["argo/a.yaml"] = resource("argoproj.io/v1alpha1", "Application", "a", "source: {path: chart}")
	files["flux/r.yaml"] = deployment("db") + resource("helm.toolkit.fluxcd.io/v2", "HelmRelease", "r",
		"chart: {spec: {chart: chart}}")
	files["chart/values.yaml"] = "served: true\n"
	repository(t, files)
	expectTry(t, "argo chart --values prod.yaml", 2, "found no Helm chart")
	rewrite(t, "chart/values.yaml", "served: false\n")
	expectTry(t, "flux --charts . --against main", 1, "is gone")
}

func TestTryTellsAHelmWrapperFromItsDependency(t *testing.T) {
	needHelm(t)
	repository(t, map[string]string{"web.yaml": deployment("web"), "charts/redis/Chart.yaml": "{apiVersion: v2, " +
		"name: redis, version: 1.0.0, " +
		"dependencies: [{name: redis, version: 2.0.0, repository: 'https://example.com'}]}"})
	expectTry(t, "web.yaml charts/redis --charts charts", 2, "is remote; add --pull or --charts")
}

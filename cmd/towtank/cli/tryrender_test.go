package cli_test

import (
	"strings"
	"testing"
)

func fluxKustomization(spec string) string {
	return resource("kustomize.toolkit.fluxcd.io/v1", "Kustomization", "k",
		"sourceRef: {kind: GitRepository, name: s}, "+spec)
}

func application(name, spec string) string {
	return resource("argoproj.io/v1alpha1", "Application", name, spec)
}

func TestTryEditsTheKustomizationOfASource(t *testing.T) {
	const patch = `patches: [{target: {kind: Service, name: api}, ` +
		`patch: '[{"op": "replace", "path": "/spec/ports/0/port", "value": 99}]'}], components: [../closed]`
	repository(t, map[string]string{"app/all.yaml": api + deployment("web"),
		"app/kustomization.yaml":    "namespace: shop\nnamePrefix: a-\nresources: [all.yaml]",
		"closed/kustomization.yaml": "kind: Component\nresources: [p.yaml]",
		"closed/p.yaml":             admitting(fromApp("api")),
		"flux.yaml":                 fluxKustomization("path: app, " + patch),
		"argo.yaml":                 application("a", "source: {path: app, kustomize: {namePrefix: b-, "+patch+"}}")})
	expectTry(t, "flux.yaml", 0, "Service shop/a-api:99/tcp", "NetworkPolicy shop/a-api denies")
	expectTry(t, "argo.yaml", 0, "Service shop/b-api:99/tcp", "NetworkPolicy shop/b-api denies")
	expectTry(t, "flux.yaml --strict --against main", 0, "Nobody loses")
}

func TestTryReadsOnlyWhatFluxApplies(t *testing.T) {
	generator := func(from, to string) string {
		return resource("source.extensions.fluxcd.io/v1beta1", "ArtifactGenerator", "g", "sources: [{alias: r, kind: "+
			"GitRepository, name: s}], artifacts: [{name: s, copy: [{from: '@r/"+from+"', to: '@artifact/"+to+"'}]}]") +
			strings.Replace(fluxKustomization("path: ./prod"), "GitRepository", "ExternalArtifact", 1)
	}
	broken := service("broken", "")
	repository(t, map[string]string{"apps/prod/all.yaml": api, "apps/prod/a.json": broken,
		"apps/prod/old/a.yaml": broken,
		".sourceignore":        "# unused\nold/\n", "flux.yaml": fluxKustomization("path: apps/prod"),
		"part.yaml": generator("apps/**", ""), "moved.yaml": deployment("web") + generator("apps/prod/**", "b/"),
		"vars/a.yaml": dialling("${HOST}"), "vars.yaml": api +
			fluxKustomization("path: vars, postBuild: {substitute: {A: b}}")})
	expectTry(t, "flux.yaml --strict", 0, "Service default/api:80")
	expectTry(t, "part.yaml --strict", 0, "Service default/api:80")
	expectTry(t, "moved.yaml --strict", 1, "its ArtifactGenerator does more than copy")
	expectTry(t, "vars.yaml --strict", 1, "the variable HOST has no value")
}

func TestTryTestsOneClusterOfArgo(t *testing.T) {
	const labelled = "syncPolicy: {syncOptions: [CreateNamespace=true], managedNamespaceMetadata: {labels: {team: a}}}"
	repository(t, map[string]string{"api/a.yaml": api, "web/a.yaml": deployment("web"),
		"policy/a.yaml": admitting("from: [{namespaceSelector: {matchLabels: {team: a}}}]"),
		"needs.txt":     "allow web/web -> default/api"})
	apps := func(cluster, web string) {
		rewrite(t, "apps.yaml", application("policy", "source: {path: policy}, destination: {name: "+cluster+"}")+
			application("api", "source: {path: api}, destination: {name: prod}")+
			application("web", "source: {path: web}, destination: {name: prod, namespace: web}, "+web))
	}
	apps("prod", "")
	expectTry(t, "apps.yaml --expect needs.txt", 1, "blocked")
	apps("prod", labelled)
	expectTry(t, "apps.yaml --expect needs.txt --strict", 0)
	apps("test", "")
	expectTry(t, "apps.yaml --expect needs.txt", 0, "it deploys to the cluster test, and only prod is tested")
}

func TestTryPassesHelmValuesAsFluxAndArgoDo(t *testing.T) {
	needHelm(t)
	const name = `a{{ .Values.a | default "" | replace "," "." }}-b{{ .Values.b }}`
	repository(t, map[string]string{"chart/Chart.yaml": "apiVersion: v2\nversion: 1.0.0\nname: c\n",
		"chart/values.yaml": "a: default\n", "chart/prod.yaml": "b: prod\n",
		"chart/templates/a.yaml":         deployment(name),
		"chart/.argocd-source-over.yaml": "helm: {parameters: [{name: b, value: file}]}",
		"flux.yaml": resource("helm.toolkit.fluxcd.io/v2", "HelmRelease", "r",
			"chart: {spec: {chart: chart, sourceRef: {kind: GitRepository, name: s}, valuesFiles: [chart/prod.yaml]}}"),
		"argo.yaml": application("app", `source: {path: chart, helm: {parameters: [{name: a, value: 'x\,y,z'}, `+
			"{name: b, value: $ARGOCD_APP_NAME}]}}"),
		"over.yaml": application("over", "source: {path: chart}")})
	expectTry(t, "flux.yaml", 0, "default/a-bprod-0")
	expectTry(t, "argo.yaml", 0, "default/ax.y.z-bapp-0")
	expectTry(t, "over.yaml", 0, "default/adefault-bfile-0")
}

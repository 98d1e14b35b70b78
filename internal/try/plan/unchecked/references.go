package unchecked

import "towtank/internal/try/plan/untyped"

// RenderHints lists the kinds that only refer to other manifests, such as HelmRelease. The key is the kind, a space and
// the API group. The value is advice for the user on how to render those manifests.
var RenderHints = map[string]string{
	"HelmRelease helm.toolkit.fluxcd.io":        "render its chart with helm template",
	"HelmChart helm.cattle.io":                  "render its chart with helm template",
	"Release helm.crossplane.io":                "render its chart with helm template",
	"Kustomization kustomize.toolkit.fluxcd.io": "render it with flux build kustomization, or pass its spec.path",
	"Application argoproj.io":                   "render it with argocd app manifests, or pass its spec.source.path",
	"ApplicationSet argoproj.io":                "render each of its Applications with argocd app manifests",
	"Template template.openshift.io":            "render it with oc process",
}

// WhyUnread returns the warning for an object, such as a HelmRelease, that refers to manifests which are not in the
// input. The text ends with the reason why rendering failed, or with advice on how to render the manifests.
func WhyUnread(o *untyped.Object, failure error) string {
	how := RenderHints[o.Kind+" "+o.Group()]
	if failure != nil {
		how = failure.Error()
	}
	return o.ID() + " only refers to manifests, which are not tested: " + how
}

package inputs

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"towtank/internal/try/plan/untyped"
)

// Flux and Argo CD objects may deploy to several clusters, but only one cluster is simulated.

// destination returns the name, server URL or kubeconfig name of the cluster to which the Flux or Argo CD object o
// deploys. It returns "" for the cluster in which Flux or Argo CD runs.
func destination(o untyped.Fields) string {
	to := o.Map("spec", "destination")
	kubeConfig := o.Map("spec", "kubeConfig")
	name := cmp.Or(to.Text("name"), strings.TrimSuffix(to.Text("server"), "/"),
		kubeConfig.Text("secretRef", "name"), kubeConfig.Text("configMapRef", "name"))
	if name == "in-cluster" || strings.HasPrefix(name, "https://kubernetes.default.svc") {
		return ""
	}
	return name
}

// keepOneCluster drops rendered manifests so that only one destination cluster remains, if Flux and Argo CD objects
// deploy to several clusters. It prefers the first cluster that gets a Deployment, StatefulSet, DaemonSet or Service.
// For each dropped manifest, it records in f.Referred why the Flux or Argo CD object was not read. A manifest that
// contains only further Flux or Argo CD objects is never dropped.
//
// keepOneCluster also records in f.NamespaceLabels the labels that Argo CD adds to Namespaces in the remaining cluster.
func (f *follower) keepOneCluster() {
	chosen := ""
	if slices.ContainsFunc(f.followed, func(r reference) bool { return r.cluster != "" }) {
		chosen = f.dropOtherClusters()
	}
	for _, r := range f.followed {
		syncPolicy := r.Map("spec", "syncPolicy")
		namespace := r.Text("spec", "destination", "namespace")
		has := syncPolicy.Map("managedNamespaceMetadata", "labels")
		if r.cluster == chosen && has != nil && slices.Contains(syncPolicy.Texts("syncOptions"),
			"CreateNamespace=true") {
			f.NamespaceLabels[namespace] = mergePatch(f.NamespaceLabels[namespace], has)
		}
	}
}

func (f *follower) dropOtherClusters() (chosen string) {
	has := func(m appliedManifest, is func(untyped.Fields) bool) bool {
		return slices.ContainsFunc(objectsIn(m.Data), is)
	}
	isOther := func(o untyped.Fields) bool {
		group, _, _ := strings.Cut(o.Text("apiVersion"), "/")
		return sourcesByKind[o.Text("kind")+" "+group] == nil
	}
	for _, is := range []func(untyped.Fields) bool{isOther, isWorkloadOrService} {
		if i := slices.IndexFunc(f.applied, func(m appliedManifest) bool { return has(m, is) }); i >= 0 {
			chosen = f.applied[i].by.cluster
		}
	}
	f.applied = slices.DeleteFunc(f.applied, func(m appliedManifest) bool {
		if m.by.cluster == chosen || !has(m, isOther) {
			return false
		}
		f.Referred[m.by.id] = fmt.Errorf("it deploys to the cluster %s, and only %s is tested; name only one of them",
			cmp.Or(m.by.cluster, "in-cluster"), cmp.Or(chosen, "in-cluster"))
		f.recordUnreadFiles(m.by)
		return true
	})
	return chosen
}

func isWorkloadOrService(o untyped.Fields) bool {
	return slices.Contains([]string{"Deployment", "StatefulSet", "DaemonSet", "Service"}, o.Text("kind"))
}

package plan

import "towtank/sim/kube"

// DumpCommand prints the objects of a cluster that a plan needs. It names only kinds that every cluster has, because
// kubectl fails on any other.
const DumpCommand = "kubectl get nodes,ns,pods,svc,endpointslices,ingress,netpol -A -o yaml"

// assumeNoPolicies notes a dump that has Pods and no NetworkPolicy: the user may have forgotten to ask for them.
func (p *Plan) assumeNoPolicies() {
	dumps := map[string]bool{} // the files with Pods of a cluster
	for _, o := range p.all {
		if o.live && o.is(kube.KindPod) {
			dumps[o.manifest.File] = true
		}
	}
	for _, o := range p.all {
		if o.is(kube.KindNetworkPolicy) && (o.live || dumps[o.manifest.File]) {
			return
		}
	}
	if len(dumps) > 0 && !p.Real.AllPolicies {
		p.assume("the cluster has no NetworkPolicy, as the dump has none; a complete dump is: %s", DumpCommand)
	}
}

package plan

import "towtank/sim/kube"

// DumpCommand is the kubectl command that prints the cluster objects that a plan needs. It names only kinds that every
// cluster has, because kubectl fails on an unknown kind.
const DumpCommand = "kubectl get nodes,ns,pods,svc,endpointslices,ingress,netpol -A -o yaml"

// assumeNoPolicies records an assumption if a cluster dump has Pods but no NetworkPolicy, because the user may have
// forgotten to include policies in the dump.
func (p *Plan) assumeNoPolicies() {
	dumps := map[string]bool{} // the files that contain live Pods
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

package plan

import "towtank/sim/kube"

// DumpCommand is the kubectl command that prints the objects needed to simulate a cluster. It names only kinds that
// every cluster has, because kubectl fails on an unknown kind.
const DumpCommand = "kubectl get nodes,ns,pods,svc,endpointslices,ingress,netpol -A -o yaml"

// assumeNoPolicies adds a note to p.Assumptions if the input has Pods from a live cluster, but no NetworkPolicy from
// that cluster. The user may have forgotten to export the policies. No note is added if the input is known to have all
// policies.
func (p *Plan) assumeNoPolicies() {
	dumps := map[string]bool{} // the files that contain live Pods
	for _, o := range p.all {
		if o.Live && o.Is(kube.KindPod) {
			dumps[o.Manifest.File] = true
		}
	}
	for _, o := range p.all {
		if o.Is(kube.KindNetworkPolicy) && (o.Live || dumps[o.Manifest.File]) {
			return
		}
	}
	if len(dumps) > 0 && !p.Real.AllPolicies {
		p.assume("the cluster has no NetworkPolicy, as the dump has none; a complete dump is: %s", DumpCommand)
	}
}

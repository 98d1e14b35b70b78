package untyped

import (
	"cmp"
	"strings"

	"towtank/sim/kube"
)

// IsStaged reports whether o is one of Calico's staged policies, which are previews and never enforced.
func IsStaged(o *Object) bool {
	return strings.HasPrefix(o.Kind, "Staged") && (o.Group() == CalicoAPI || o.Group() == CalicoCRDAPI)
}

// SimulatedKinds are the kinds that go into the simulated cluster, in the order in which they are applied. Other kinds
// are translated or omitted, because the simulation does not act on them. Omitting them also protects confidential
// objects such as Secrets, because a user may share a link that contains the scenario's objects.
var SimulatedKinds = []kube.Kind{
	kube.KindNode, kube.KindNamespace, kube.KindExternalIPPool, kube.KindIPPool, kube.KindPod, kube.KindStatefulSet,
	kube.KindDaemonSet, kube.KindDeployment, kube.KindReplicaSet, kube.KindService, kube.KindEndpoints,
	kube.KindEndpointSlice, kube.KindEgress, kube.KindNetworkPolicy, kube.KindClusterNetworkPolicy,
}

func IsService(backendRef Fields) bool {
	return backendRef.Text("group") == "" && cmp.Or(backendRef.Text("kind"), "Service") == "Service"
}

// ServiceOfIngress returns the "service" field of an Ingress backend, or nil if the backend is not a Service.
func ServiceOfIngress(backend Fields) Fields {
	service := backend.Map("service")
	// With this port name, Amazon's ingress controller treats the Service name as the name of an action.
	if service.Text("port", "name") == "use-annotation" {
		return nil
	}
	return service
}

const GatewayAPI = "gateway.networking.k8s.io"

const (
	CalicoAPI    = "projectcalico.org"
	CalicoCRDAPI = "crd.projectcalico.org"
	PolicyAPI    = "policy.networking.k8s.io"
)

// maxActionRuns limits how often the action may change in the rules of one AdminNetworkPolicy or
// BaselineAdminNetworkPolicy. A run is a sequence of consecutive rules with the same action. The ingress rules and the
// egress rules may each have this many runs.
//
// An agent cannot keep more runs in order: package agent/policies/rule has 63 sub-priorities for each policy priority,
// and each run takes up to two.
const maxActionRuns = 31

// FieldOfEach returns the string value of field in each element of list.
func FieldOfEach(list []Fields, field string) (out []string) {
	for _, f := range list {
		out = append(out, f.Text(field))
	}
	return out
}

const (
	AgentName    = "towtank-agent"
	SettingsFile = "settings.yaml"
)

// ScalableCustomKinds are custom resources that are known to keep replicas of a Pod template running.
var ScalableCustomKinds = []string{"Rollout", "DeploymentConfig", "CloneSet"}

const (
	KindCronJob  kube.Kind = "CronJob"
	KindJob      kube.Kind = "Job"
	KindBaseline           = "BaselineAdminNetworkPolicy"
	KindAdmin              = "AdminNetworkPolicy"
)

// NativeWorkloadKinds are the workload kinds for which the simulated cluster has controllers.
var NativeWorkloadKinds = []kube.Kind{
	kube.KindDeployment, kube.KindReplicaSet, kube.KindStatefulSet, kube.KindDaemonSet,
}

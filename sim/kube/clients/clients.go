// Package clients lets code that needs client-go's interfaces, such as the production agent with its informers, talk to
// a simulated cluster. It answers as an API server does: with resource versions, conflicts, the status subresource, and
// watches that begin at a version.
package clients

import (
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/fake"

	"towtank/agent/apis/crd/v1beta1/clientset"
	crdfake "towtank/agent/apis/crd/v1beta1/clientset/fake"
	"towtank/internal/reactors"
	"towtank/sim/kube"
)

// Clients are the clientsets of one cluster. Several goroutines may use them, because every call holds a lock. Nobody
// may then use the Cluster directly.
type Clients struct {
	Kubernetes kubernetes.Interface
	CRD        clientset.Interface
}

// New returns clients of the cluster.
func New(c *kube.Cluster) *Clients {
	set := &fake.Clientset{}
	reactors.Add(&set.Fake, c)
	return &Clients{Kubernetes: set, CRD: &crdfake.Clientset{Fake: &set.Fake}}
}

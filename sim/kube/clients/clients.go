// Package clients provides client-go clientsets that are backed by a simulated cluster, for code such as the production
// agent's informers. They behave like clients of a real API server, with resource versions, conflicts, the status
// subresource, and watches that start at a resource version. Start with New.
package clients

import (
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/fake"

	"towtank/agent/apis/crd/v1beta1/clientset"
	crdfake "towtank/agent/apis/crd/v1beta1/clientset/fake"
	"towtank/sim/kube"
	"towtank/sim/kube/reactors"
)

// Clients holds the clientsets of one simulated cluster. They are safe for concurrent use, because every call takes a
// lock. The Cluster must not be used directly at the same time.
type Clients struct {
	Kubernetes kubernetes.Interface
	CRD        clientset.Interface
}

// New returns clientsets that read and write the objects of the simulated cluster c.
func New(c *kube.Cluster) *Clients {
	set := &fake.Clientset{}
	reactors.Add(&set.Fake, c)
	return &Clients{Kubernetes: set, CRD: &crdfake.Clientset{Fake: &set.Fake}}
}

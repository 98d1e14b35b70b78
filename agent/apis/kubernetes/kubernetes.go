// Package kubernetes is a reduced client-go clientset with only the API groups that Towtank uses. client-go's full
// clientset also implements [Interface], but it links the clients of all groups, which would be a quarter of each
// binary.
package kubernetes

import (
	appsv1 "k8s.io/client-go/kubernetes/typed/apps/v1"
	coordinationv1 "k8s.io/client-go/kubernetes/typed/coordination/v1"
	corev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	discoveryv1 "k8s.io/client-go/kubernetes/typed/discovery/v1"
	networkingv1 "k8s.io/client-go/kubernetes/typed/networking/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/flowcontrol"
)

// Interface gives access to the typed clients for the built-in API groups that Towtank uses.
type Interface interface {
	AppsV1() appsv1.AppsV1Interface
	CoordinationV1() coordinationv1.CoordinationV1Interface
	CoreV1() corev1.CoreV1Interface
	DiscoveryV1() discoveryv1.DiscoveryV1Interface
	NetworkingV1() networkingv1.NetworkingV1Interface
}

// Clients implements Interface for one API server. Its clients share one HTTP client. They also share one rate limiter
// if the configuration sets RateLimiter or a positive QPS.
type Clients struct {
	apps         *appsv1.AppsV1Client
	coordination *coordinationv1.CoordinationV1Client
	core         *corev1.CoreV1Client
	discovery    *discoveryv1.DiscoveryV1Client
	networking   *networkingv1.NetworkingV1Client
}

// NewForConfig returns the clients for the API server that config describes. It does not modify config.
func NewForConfig(config *rest.Config) (*Clients, error) {
	shared := *config
	if shared.UserAgent == "" {
		shared.UserAgent = rest.DefaultKubernetesUserAgent() // the shared HTTP client sets the header
	}
	if shared.RateLimiter == nil && shared.QPS > 0 {
		shared.RateLimiter = flowcontrol.NewTokenBucketRateLimiter(shared.QPS, shared.Burst)
	}
	connections, err := rest.HTTPClientFor(&shared)
	if err != nil {
		return nil, err
	}
	c := &Clients{}
	if c.apps, err = appsv1.NewForConfigAndClient(&shared, connections); err != nil {
		return nil, err
	}
	if c.coordination, err = coordinationv1.NewForConfigAndClient(&shared, connections); err != nil {
		return nil, err
	}
	if c.core, err = corev1.NewForConfigAndClient(&shared, connections); err != nil {
		return nil, err
	}
	if c.discovery, err = discoveryv1.NewForConfigAndClient(&shared, connections); err != nil {
		return nil, err
	}
	c.networking, err = networkingv1.NewForConfigAndClient(&shared, connections)
	return c, err
}

func (c *Clients) AppsV1() appsv1.AppsV1Interface                         { return c.apps }
func (c *Clients) CoordinationV1() coordinationv1.CoordinationV1Interface { return c.coordination }
func (c *Clients) CoreV1() corev1.CoreV1Interface                         { return c.core }
func (c *Clients) DiscoveryV1() discoveryv1.DiscoveryV1Interface          { return c.discovery }
func (c *Clients) NetworkingV1() networkingv1.NetworkingV1Interface       { return c.networking }

package tank

import (
	"context"
	"errors"
	"io"
	"net/http"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/discovery"
	fakediscovery "k8s.io/client-go/discovery/fake"
	"k8s.io/client-go/kubernetes"
	typedapps "k8s.io/client-go/kubernetes/typed/apps/v1"
	typedcore "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/openapi"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/testing"

	"towtank/agent/apis/crd/v1beta1/clientset"
)

// CRDClient returns a client for Towtank's custom resources: Egresses, ExternalIPPools, EgressGroups and IPPools. It
// has the same features and limits as [Tank.Client].
func (k *Tank) CRDClient() clientset.Interface { return k.crds }

var errUnsupported = errors.New("the simulated API server does not support this call; tank.Join has a real one")

// unsupportedTransport is an http.RoundTripper that fails every request with errUnsupported.
type unsupportedTransport struct{}

func (unsupportedTransport) RoundTrip(*http.Request) (*http.Response, error) {
	return nil, errUnsupported
}

// notFoundTransport is an http.RoundTripper that returns 404 for every request, as an API server does for an unknown
// group or version.
type notFoundTransport struct{}

func (notFoundTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusNotFound, Body: http.NoBody, Request: r}, nil
}

// safeClient is the clientset of a simulated cluster. It uses client-go's fakes for the simulated API groups (see
// apigroups.go). Some calls of those fakes, such as GetLogs, bypass the reactors, and would panic or invent a response.
// safeClient redirects such calls to a real client whose requests all fail.
type safeClient struct {
	kubernetes.Interface // returns NotFound for the groups that are not simulated
	fake                 *testing.Fake
	unsupported          kubernetes.Interface
}

func newSafeClient(simulated *testing.Fake) kubernetes.Interface {
	simulated.PrependProxyReactor("*", func(testing.Action) (bool, rest.ResponseWrapper, error) {
		return true, noProxy{}, nil
	})
	clientWith := func(transport http.RoundTripper) kubernetes.Interface {
		return kubernetes.NewForConfigOrDie(&rest.Config{Host: "tank", Transport: transport, QPS: -1})
	}
	return safeClient{
		Interface:   clientWith(notFoundTransport{}),
		fake:        simulated,
		unsupported: clientWith(unsupportedTransport{}),
	}
}

// IsWatchListSemanticsUnSupported makes informers list before they watch, as they do with client-go's fake clientset.
func (safeClient) IsWatchListSemanticsUnSupported() bool { return true }

func (c safeClient) Discovery() discovery.DiscoveryInterfaces {
	return safeDiscovery{&fakediscovery.FakeDiscovery{Fake: c.fake}, c.unsupported.Discovery()}
}

type safeDiscovery struct {
	*fakediscovery.FakeDiscovery
	unsupported discovery.DiscoveryInterfaces
}

func (d safeDiscovery) OpenAPIV3() openapi.Client                { return d.unsupported.OpenAPIV3() }
func (d safeDiscovery) RESTClient() rest.Interface               { return d.unsupported.RESTClient() }
func (d safeDiscovery) WithLegacy() discovery.DiscoveryInterface { return d }

func (d safeDiscovery) OpenAPIV3WithContext(ctx context.Context) openapi.ClientWithContext {
	return d.unsupported.OpenAPIV3WithContext(ctx)
}

func (d safeDiscovery) WithLegacyWithContext(context.Context) discovery.DiscoveryInterfaceWithContext {
	return d
}

type safeApps struct {
	typedapps.AppsV1Interface
	unsupported rest.Interface
}

func (a safeApps) RESTClient() rest.Interface { return a.unsupported }

type safeCore struct {
	typedcore.CoreV1Interface
	unsupported typedcore.CoreV1Interface
}

func (c safeCore) RESTClient() rest.Interface { return c.unsupported.RESTClient() }

func (c safeCore) Pods(namespace string) typedcore.PodInterface {
	return safePods{c.CoreV1Interface.Pods(namespace), c.unsupported.Pods(namespace)}
}

type safePods struct {
	typedcore.PodInterface
	unsupported typedcore.PodInterface
}

func (p safePods) GetLogs(name string, o *corev1.PodLogOptions) *rest.Request {
	return p.unsupported.GetLogs(name, o)
}

type noProxy struct{}

func (noProxy) DoRaw(context.Context) ([]byte, error)         { return nil, errUnsupported }
func (noProxy) Stream(context.Context) (io.ReadCloser, error) { return nil, errUnsupported }

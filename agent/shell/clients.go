package shell

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes/scheme"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/record"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/apis/crd/v1beta1/clientset"
	"towtank/agent/apis/kubernetes"
)

// The client-side rate limit for API requests, which is the same as a kubelet's. With client-go's defaults (5 and 10),
// status updates for many Egresses would be throttled.
const (
	apiQPS   = 50
	apiBurst = 100
)

// Timeouts of connections to the API server. An idle connection gets an HTTP/2 ping after pingAfter, and is closed if
// no reply arrives within pingTimeout. With client-go's defaults (30 s and 15 s), the client could take a minute to
// notice that the server is back after an outage.
const (
	dialTimeout = 3 * time.Second
	pingAfter   = 10 * time.Second
	pingTimeout = 5 * time.Second
)

// setHTTP2PingTimeouts passes pingAfter and pingTimeout to client-go, which reads them from environment variables.
// Variables that are already set keep their values.
func setHTTP2PingTimeouts() error {
	for name, d := range map[string]time.Duration{"HTTP2_READ_IDLE_TIMEOUT_SECONDS": pingAfter,
		"HTTP2_PING_TIMEOUT_SECONDS": pingTimeout} {
		if _, set := os.LookupEnv(name); !set {
			if err := os.Setenv(name, strconv.Itoa(int(d.Seconds()))); err != nil {
				return err
			}
		}
	}
	return nil
}

// watchTransport is an http.RoundTripper that reads watch responses through a large buffer. client-go reads one event
// at a time, and HTTP/2 then sends a window update for every 4 KB: thousands of packets when an agent starts.
//
// If a watch request gets no response, the error is an unansweredWatch.
type watchTransport struct{ next http.RoundTripper }

const watchBufferBytes = 128 << 10

func (t watchTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := t.next.RoundTrip(req)
	if !req.URL.Query().Has("watch") || req.Context().Err() != nil {
		return resp, err
	}
	if err != nil {
		return nil, unansweredWatch{err}
	}
	resp.Body = struct {
		io.Reader
		io.Closer
	}{bufio.NewReaderSize(resp.Body, watchBufferBytes), resp.Body}
	return resp, nil
}

// WrappedRoundTripper returns the inner transport, so that client-go can reach its connections.
func (t watchTransport) WrappedRoundTripper() http.RoundTripper { return t.next }

// unansweredWatch hides the type and the text of a network error from client-go. If client-go recognises a timeout or a
// closed connection, it retries silently and finally returns an empty watch without an error. An outage behind a load
// balancer would then go unnoticed.
type unansweredWatch struct{ cause error }

func (unansweredWatch) Error() string { return "the watch request got no response" }

// Clients holds the API clients and the Event recorder of a process.
type Clients struct {
	Config   *rest.Config
	Kube     kubernetes.Interface
	CRD      clientset.Interface
	Dynamic  dynamic.Interface    // for ClusterNetworkPolicies
	Recorder record.EventRecorder // of Kubernetes Events
	events   *eventQueue
}

// restConfig loads the kubeconfig file, or the Pod's service account if the path is empty. For the service account,
// clientcmd.BuildConfigFromFlags would log a warning.
func restConfig(kubeconfig string) (*rest.Config, error) {
	if kubeconfig == "" {
		return rest.InClusterConfig()
	}
	return clientcmd.BuildConfigFromFlags("", kubeconfig)
}

// Connect creates the API clients from the given kubeconfig file. If that path is empty, it uses the Pod's service
// account. The parameters component and host become the source of recorded Events. Connect sends no request, so the API
// server need not be up yet. The caller must call Close.
func Connect(kubeconfig, component, host string) (*Clients, error) {
	c := &Clients{}
	var err error
	if c.Config, err = restConfig(kubeconfig); err != nil {
		return nil, fmt.Errorf("API server: %w", err)
	}
	c.Config.QPS = apiQPS
	c.Config.Burst = apiBurst
	c.Config.Dial = (&net.Dialer{Timeout: dialTimeout, KeepAlive: pingAfter}).DialContext
	c.Config.Wrap(func(next http.RoundTripper) http.RoundTripper { return watchTransport{next} })
	if err := setHTTP2PingTimeouts(); err != nil {
		return nil, err
	}
	if c.Kube, err = kubernetes.NewForConfig(c.Config); err != nil {
		return nil, fmt.Errorf("API server: %w", err)
	}
	if c.CRD, err = clientset.NewForConfig(c.Config); err != nil {
		return nil, fmt.Errorf("API server: %w", err)
	}
	if c.Dynamic, err = dynamic.NewForConfig(c.Config); err != nil {
		return nil, fmt.Errorf("API server: %w", err)
	}
	if err := v1beta1.AddToScheme(scheme.Scheme); err != nil {
		return nil, err
	}
	sink := &typedcorev1.EventSinkImpl{Interface: c.Kube.CoreV1().Events("")}
	c.events = newEventQueue(sink, scheme.Scheme, corev1.EventSource{Component: component, Host: host})
	c.Recorder = c.events
	return c, nil
}

// Close ends the recording of Events.
func (c *Clients) Close() { c.events.Close() }

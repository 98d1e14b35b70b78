package shell

import (
	"context"
	"errors"
	"net"
	"net/http"
	"time"

	"k8s.io/klog/v2"

	"towtank/agent"
	"towtank/agent/services/proxyhealth"
	"towtank/lib/httplimit"
)

// ProxyHealthAddress is the address of kube-proxy's health endpoint (--healthz-bind-address). Cloud load balancers
// probe it to choose the nodes for Services with externalTrafficPolicy Cluster.
const ProxyHealthAddress = ":10256"

// ServeProxyHealth serves kube-proxy's health endpoints on a TCP address until ctx ends. GET /livez returns 200 if the
// node serves Services, and otherwise 503. GET /healthz does the same, but also returns 503 when the Node is being
// deleted, or the cluster autoscaler is about to remove it.
//
// The address may be in use, for example by a kube-proxy that is still running. ServeProxyHealth then keeps trying to
// listen, and waits for retryDelay between attempts.
func (i *Inspector) ServeProxyHealth(ctx context.Context, address string, retryDelay time.Duration, log klog.Logger) {
	handler := func(draining bool) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			why, err := i.notServing(r.Context(), draining)
			if err == nil && why != "" {
				err = errors.New(why)
			}
			writeProbeResult(w, err)
		}
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", handler(true))
	mux.HandleFunc("GET /livez", handler(false))
	server := httplimit.Server(mux)
	stop := context.AfterFunc(ctx, func() { _ = server.Close() })
	defer stop()
	for logged := false; ctx.Err() == nil; logged = true {
		l, err := net.Listen("tcp", address)
		if err == nil {
			_ = server.Serve(l) // ends with Close
			return
		}
		if !logged {
			log.Info("Waiting for kube-proxy's health port; load balancers cannot check this agent yet", "reason", err)
		}
		select {
		case <-ctx.Done():
		case <-time.After(retryDelay):
		}
	}
}

// notServing returns the reason why this node should not receive new connections to Services, or "" if it can serve
// them. If checkLeaving is set, it also counts as a reason that the node is about to leave the cluster.
func (i *Inspector) notServing(ctx context.Context, checkLeaving bool) (string, error) {
	return queryLoop(ctx, i, func() string {
		loop, ok := i.Subject.(*agent.Loop)
		if !ok {
			return i.Subject.Unready()
		}
		why := loop.NotServing()
		if why != "" || !checkLeaving {
			return why
		}
		return proxyhealth.WhyLeaving(loop.Env().ThisNode())
	})
}

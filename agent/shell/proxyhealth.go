package shell

import (
	"context"
	"errors"
	"net"
	"net/http"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/klog/v2"

	"towtank/agent"
	"towtank/internal/lib/httplimit"
)

// ProxyHealthAddress is the address of kube-proxy's health endpoint (--healthz-bind-address). Cloud load balancers
// probe it to choose the nodes for Services with externalTrafficPolicy Cluster.
const ProxyHealthAddress = ":10256"

// autoscalerRemovalTaint marks a Node that the cluster autoscaler is about to remove.
const autoscalerRemovalTaint = "ToBeDeletedByClusterAutoscaler"

// ServeProxyHealth serves kube-proxy's health endpoints on a TCP address until ctx ends. GET /livez returns 200 if the
// node serves Services, and otherwise 503. GET /healthz does the same, but also returns 503 when the cluster autoscaler
// is about to remove the node.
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
// them. If checkTaint is set, the cluster autoscaler's removal taint on the Node also counts as a reason.
func (i *Inspector) notServing(ctx context.Context, checkTaint bool) (string, error) {
	return queryLoop(ctx, i, func() string {
		loop, ok := i.Subject.(*agent.Loop)
		if !ok {
			return i.Subject.Unready()
		}
		why := loop.NotServing()
		if why != "" || !checkTaint {
			return why
		}
		node := loop.Env().ThisNode()
		isRemoval := func(t corev1.Taint) bool { return t.Key == autoscalerRemovalTaint }
		if node != nil && slices.ContainsFunc(node.Spec.Taints, isRemoval) {
			return "the cluster autoscaler is about to remove this node"
		}
		return ""
	})
}

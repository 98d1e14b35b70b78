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
	"towtank/internal/ground/httplimit"
)

// ProxyHealthAddress is where kube-proxy says whether its node serves (--healthz-bind-address). Load balancers of
// clouds ask there which nodes are to get traffic of Services with externalTrafficPolicy Cluster.
const ProxyHealthAddress = ":10256"

// autoscalerRemovalTaint is on a Node that the cluster autoscaler is about to remove.
const autoscalerRemovalTaint = "ToBeDeletedByClusterAutoscaler"

// ServeProxyHealth answers GET /healthz on a TCP address in place of kube-proxy, until the context ends: 200 if the node
// serves Services, else 503. /livez is the same, but for a node that is about to be removed. While somebody else
// listens there, such as a kube-proxy that is still to be removed, it tries again.
func (i *Inspector) ServeProxyHealth(ctx context.Context, address string, retry time.Duration, log klog.Logger) {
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
			log.Error(err, "Load balancers that check kube-proxy's port do not hear of this agent yet")
		}
		select {
		case <-ctx.Done():
		case <-time.After(retry):
		}
	}
}

// notServing says why new connections to Services should go to other nodes, "" if they may come.
func (i *Inspector) notServing(ctx context.Context, draining bool) (why string, err error) {
	err = i.runOnLoop(ctx, func() {
		loop, ok := i.Subject.(*agent.Loop)
		if !ok {
			why = i.Subject.Unready()
			return
		}
		why = loop.NotServing()
		if why != "" || !draining {
			return
		}
		node := loop.Env().ThisNode()
		if node != nil && slices.ContainsFunc(node.Spec.Taints, func(t corev1.Taint) bool { return t.Key == autoscalerRemovalTaint }) {
			why = "the cluster autoscaler is about to remove this node"
		}
	})
	return why, err
}

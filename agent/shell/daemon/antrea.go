//go:build linux

package daemon

import (
	"context"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/config"
	"towtank/agent/shell/antrea"
)

// antreaProtections returns the implementation of agent.Seams.AntreaProtections. The returned function looks, in the
// background, for security features that would be lost if Towtank replaced Antrea on this node, such as encryption. It
// then passes the list to done, on the queue's goroutine.
func (n *node) antreaProtections(ctx context.Context, cfg *config.Config) func(done func([]string, error)) {
	return func(done func([]string, error)) {
		o := antrea.Options{Namespace: metav1.NamespaceSystem, Limit: 5,
			PoliciesOff: cfg.NetworkPolicy != config.PolicyEnforce}
		go func() {
			ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
			defer cancel()
			found, err := antrea.Protections(ctx, n.o.Kube, o)
			// IPsec ports on the bridge reveal encryption even if Antrea's ConfigMap is in another namespace.
			for _, p := range n.sw.Ports() {
				if p.Role() == "ipsec-tunnel" || p.Option("psk") != "" || p.Option("remote_name") != "" {
					found = append(found, "encryption (the IPsec port "+p.Name()+")")
					break
				}
			}
			n.q.Post(func() { done(found, err) })
		}()
	}
}
